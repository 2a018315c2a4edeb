package dns

import (
	"bytes"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/miekg/dns"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

func TestLargeQueryIsNotParsed(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: shop.Bridge(), Address: "10.7.0.1/24"}, machine, networktest.End{Name: "eth0", Address: "10.7.0.2/24"})
	shop := shop
	shop.Subnets = shop.Subnets[:1]
	var s io.Closer
	server.Do(func() (err error) {
		s, err = Start(func() layout.Network { return shop }, noNetworks)
		return err
	})
	defer s.Close()
	for padding, want := range map[int]bool{600: true, 2000: false} {
		query := new(dns.Msg).SetQuestion("db.", dns.TypeA).SetEdns0(dns.DefaultMsgSize, false)
		query.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_PADDING{Padding: make([]byte, padding)}}
		var conn net.Conn
		machine.Do(func() (err error) {
			conn, err = net.Dial("tcp", "10.7.0.1:53")
			return err
		})
		_, _, err := (&dns.Client{Timeout: 20 * time.Second}).ExchangeWithConn(query, &dns.Conn{Conn: conn})
		if (err == nil) != want {
			t.Errorf("query with %d bytes of padding: %v, want answered=%v", padding, err, want)
		}
		_ = conn.Close()
	}
}

// The resolver sends a reply with the wrong ID, and then a compressed reply of more than 512 bytes.
func TestExchangeReturnsReplyUnparsed(t *testing.T) {
	query := new(dns.Msg).SetQuestion("example.org.", dns.TypeA).SetEdns0(dns.MaxMsgSize, false)
	reply := new(dns.Msg).SetReply(query)
	reply.Compress = true
	for i := range byte(50) {
		reply.Answer = append(reply.Answer, &dns.A{Hdr: dns.RR_Header{Name: "example.org.", Rrtype: dns.TypeA}, A: net.IPv4(192, 0, 2, i)})
	}
	want, err := reply.Pack()
	if err != nil {
		t.Fatal(err)
	}
	resolver, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer resolver.Close()
	serving.Go(func() {
		if _, client, err := resolver.ReadFrom(make([]byte, dns.MinMsgSize)); err == nil {
			_, _ = resolver.WriteTo(append([]byte{^want[0]}, want[1:]...), client)
			_, _ = resolver.WriteTo(want, client)
		}
	})
	if got, err := exchange("udp", resolver.LocalAddr().String(), query); err != nil || !bytes.Equal(got, want) {
		t.Errorf("got %d bytes and %v, want the resolver's %d bytes", len(got), err, len(want))
	}
	if size := query.IsEdns0().UDPSize(); size != dns.DefaultMsgSize {
		t.Errorf("the query allowed a reply of %d bytes, want %d", size, dns.DefaultMsgSize)
	}
}

// A reset leaves no socket in the state TIME_WAIT.
func TestExchangeSendsNoOptionsAndResetsItsConnection(t *testing.T) {
	resolver, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer resolver.Close()
	serving.Go(func() {
		accepted, err := resolver.Accept()
		if err != nil {
			return
		}
		conn := dns.Conn{Conn: accepted}
		defer conn.Close()
		q, err := conn.ReadMsg()
		if err != nil || len(q.IsEdns0().Option) > 0 || !q.IsEdns0().Do() {
			t.Errorf("the resolver got %v, %v", q, err)
			return
		}
		_ = conn.WriteMsg(new(dns.Msg).SetReply(q))
		if _, err := conn.ReadMsg(); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("the connection ended with %v", err)
		}
	})
	query := new(dns.Msg).SetQuestion("example.org.", dns.TypeA).SetEdns0(dns.DefaultMsgSize, true)
	query.IsEdns0().Option = []dns.EDNS0{&dns.EDNS0_SUBNET{Code: dns.EDNS0SUBNET, Family: 1, SourceNetmask: 32, Address: net.IPv4(10, 1, 2, 3)}}
	if _, err := exchange("tcp", resolver.Addr().String(), query); err != nil {
		t.Error(err)
	}
}

// fixedSocket receives the same message forever.
type fixedSocket struct {
	net.PacketConn
	message []byte
}

func (s fixedSocket) ReadFrom(b []byte) (int, net.Addr, error) { return copy(b, s.message), nil, nil }

func TestQueryWithRecordsIsNotParsed(t *testing.T) {
	query := func() *dns.Msg { return new(dns.Msg).SetQuestion("example.org.", dns.TypeA) }
	hip := []dns.RR{&dns.HIP{Hdr: dns.RR_Header{Name: ".", Rrtype: dns.TypeHIP}, RendezvousServers: []string{"example.org."}}}
	extra, answer := query(), query().SetEdns0(dns.DefaultMsgSize, true)
	extra.Extra, answer.Answer = hip, hip
	for m, parsed := range map[*dns.Msg]bool{query(): true, query().SetEdns0(dns.DefaultMsgSize, true): true, extra: false, answer: false} {
		wire, err := m.Pack()
		if err != nil {
			t.Fatal(err)
		}
		if n, _, _ := limitDatagrams(fixedSocket{message: wire}).ReadFrom(make([]byte, dns.MinMsgSize)); (n > 0) != parsed {
			t.Errorf("parsed = %v for %v", !parsed, m)
		}
	}
}

func TestDatagramsAreReadAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conn, began := limitDatagrams(fixedSocket{}), time.Now()
		for range datagramBurst + 2*datagramsPerSecond {
			_, _, _ = conn.ReadFrom(nil)
		}
		if took := time.Since(began); took < time.Second {
			t.Errorf("the datagrams of two seconds were read in %v", took)
		}
	})
}
