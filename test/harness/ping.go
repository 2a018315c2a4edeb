package harness

import (
	"context"
	"net"
	"slices"
	"sync"
	"time"
)

// Pinger continuously sends ICMP echo requests (RFC 792) from the clients' network. The target's
// kernel replies, so Pinger measures the network path and not an application.
type Pinger struct {
	conn *net.IPConn

	mu      sync.Mutex
	replies []time.Time
}

// Ping pings an IPv4 address at the given interval until the test ends.
func (c *Cluster) Ping(address string, every time.Duration) *Pinger {
	c.T.Helper()
	conn, err := c.DialContext(c.T.Context(), "ip4:icmp", address)
	if err != nil {
		c.T.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &Pinger{conn: conn.(*net.IPConn)}
	var wg sync.WaitGroup
	wg.Go(func() { p.sendLoop(ctx, every) })
	wg.Go(p.listen)
	c.T.Cleanup(func() {
		cancel()
		_ = p.conn.Close()
		wg.Wait()
	})
	return p
}

func (p *Pinger) sendLoop(ctx context.Context, every time.Duration) {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for n := uint16(0); ; n++ {
		_, _ = p.conn.Write(echo(n)) // The address is unreachable at times.
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// echo returns an ICMP echo request with sequence number n.
func echo(n uint16) []byte {
	const request, identifier = 8 << 8, 0xa490
	sum := uint32(request) + identifier + uint32(n)
	sum = sum&0xffff + sum>>16
	check := ^uint16(sum&0xffff + sum>>16)
	return []byte{request >> 8, 0, byte(check >> 8), byte(check), identifier >> 8, identifier & 0xff, byte(n >> 8), byte(n)}
}

func (p *Pinger) listen() {
	b := make([]byte, 1500)
	for {
		n, _, err := p.conn.ReadFromIP(b)
		if err != nil {
			if p.conn.SetDeadline(time.Time{}) != nil {
				// SetDeadline fails only if the connection is closed. Otherwise the read failed because the
				// address is unreachable.
				return
			}
			continue
		}
		if n > 0 && b[0] == 0 { // echo reply
			p.mu.Lock()
			p.replies = append(p.replies, time.Now())
			p.mu.Unlock()
		}
	}
}

// Replies returns the times of the replies received at or after the given time.
func (p *Pinger) Replies(after time.Time) []time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	i, _ := slices.BinarySearchFunc(p.replies, after, time.Time.Compare)
	return slices.Clone(p.replies[i:])
}

// LongestGap returns the longest interval without a reply since the given time.
func (p *Pinger) LongestGap(since time.Time) (longest time.Duration) {
	last := since
	for _, t := range p.Replies(since) {
		longest, last = max(longest, t.Sub(last)), t
	}
	return longest
}
