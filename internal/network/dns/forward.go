package dns

import (
	"errors"
	"net"
	"time"

	"github.com/miekg/dns"
)

// Because of DNS name compression, a parsed message can occupy 500 times its wire size in memory.
// For example, a HIP record (RFC 8005) can hold thousands of pointers to one long name. Queries are
// therefore limited in size. Replies from upstream resolvers are never parsed, because a workload
// can control their content too.

// maxQueryBytes is the maximum size of a query over TCP. The DNS library already limits a query
// over UDP to 512 bytes.
const maxQueryBytes = 1024

var errQueryTooLarge = errors.New("DNS query is too large")

// queryLimiter ends a TCP connection that sends a query of more than maxQueryBytes.
type queryLimiter struct{ dns.Reader }

func limitQueries(r dns.Reader) dns.Reader { return queryLimiter{r} }

// ReadTCP implements dns.Reader.
func (l queryLimiter) ReadTCP(conn net.Conn, timeout time.Duration) ([]byte, error) {
	query, err := l.Reader.ReadTCP(conn, timeout)
	if len(query) > maxQueryBytes {
		return nil, errQueryTooLarge
	}
	return query, err
}

// exchange sends a query to a resolver and returns the reply in wire format.
func exchange(network, resolver string, q *dns.Msg) ([]byte, error) {
	conn, err := dns.DialTimeout(network, resolver, timeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	if edns := q.IsEdns0(); edns != nil {
		conn.UDPSize = edns.UDPSize()
	}
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	if err := conn.WriteMsg(q); err != nil {
		return nil, err
	}
	for {
		var header dns.Header
		if reply, err := conn.ReadMsgHeader(&header); err != nil || header.Id == q.Id {
			return reply, err
		}
	}
}
