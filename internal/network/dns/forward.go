package dns

import (
	"bytes"
	"errors"
	"net"
	"time"

	"github.com/miekg/dns"

	"github.com/argon-cluster/argon/internal/host/filetree"
	"github.com/argon-cluster/argon/internal/host/splice"
)

// Because of DNS name compression, a parsed message can occupy 500 times its wire size in memory.
// For example, a HIP record (RFC 8005) can hold thousands of pointers to one long name. Queries are
// therefore limited in size, and may have no such records. Replies from upstream resolvers are never parsed, because a workload
// can control their content too.

// maxQueryBytes is the maximum size of a query over TCP. The DNS library already limits a query
// over UDP to 512 bytes.
const maxQueryBytes = 1024

var errExpensiveQuery = errors.New("DNS query is too large, or has records")

// queryLimiter keeps expensive queries from being parsed. It ends a TCP connection that sends one.
type queryLimiter struct{ dns.Reader }

func limitQueries(r dns.Reader) dns.Reader { return queryLimiter{r} }

// ReadTCP implements dns.Reader.
func (l queryLimiter) ReadTCP(conn net.Conn, timeout time.Duration) ([]byte, error) {
	query, err := l.Reader.ReadTCP(conn, timeout)
	if len(query) > maxQueryBytes || hasRecords(query) {
		return nil, errExpensiveQuery
	}
	return query, err
}

// hasRecords reports whether a message has any record besides one OPT record after one question (RFC 1035, section 4.1, and
// RFC 6891, section 6.1.2).
func hasRecords(m []byte) bool {
	const countsAt, headerLen, typeAndClassLen = 4, 12, 4
	if len(m) < headerLen || filetree.IsZero(m[countsAt+2:headerLen]) {
		return false
	}
	_, end, err := dns.UnpackDomainName(m, headerLen)
	record := m[min(end+typeAndClassLen, len(m)):]
	questionAndOneRecord, rootOPT := []byte{0, 1, 0, 0, 0, 0, 0, 1}, []byte{0, 0, byte(dns.TypeOPT)}
	return err != nil || !bytes.Equal(m[countsAt:headerLen], questionAndOneRecord) || !bytes.HasPrefix(record, rootOPT)
}

// exchange sends a query to a resolver and returns the reply in wire format.
func exchange(network, resolver string, q *dns.Msg) ([]byte, error) {
	conn, err := dns.DialTimeout(network, resolver, timeout)
	if err != nil {
		return nil, err
	}
	defer splice.Reset(conn.Conn) // In the state TIME_WAIT, a TCP connection would keep one of the server's ports.
	if edns := q.IsEdns0(); edns != nil {
		// Options are meant for one hop, and a resolver may trust this server's claim of a client's subnet.
		edns.Option = nil
		edns.SetUDPSize(min(edns.UDPSize(), dns.DefaultMsgSize)) // The buffer is held while the resolver waits.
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
