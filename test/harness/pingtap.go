package harness

import (
	"net"
	"slices"
	"sync"
	"time"

	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// PingTap records when a Pinger's echo requests reach one server's link to the external LAN. It
// measures how long the network takes to redirect traffic to a migrated machine, excluding the time
// that the guest needs to reply.
type PingTap struct {
	mu    sync.Mutex
	times []time.Time
}

// TapPings records the echo requests forwarded to s until the test ends.
func (c *Cluster) TapPings(s *devcluster.Server) *PingTap {
	c.T.Helper()
	var conn *packet.Conn
	if err := c.AtClients(func() error {
		d, err := net.InterfaceByName(s.LANCable())
		if err != nil {
			return err
		}
		conn, err = packet.Listen(d, packet.Raw, unix.ETH_P_ALL, nil) // Only ETH_P_ALL also captures outgoing frames.
		return err
	}); err != nil {
		c.T.Fatal(err)
	}
	l := &PingTap{}
	var wg sync.WaitGroup
	wg.Go(func() { l.listen(conn) })
	c.T.Cleanup(func() {
		_ = conn.Close()
		wg.Wait()
	})
	return l
}

func (l *PingTap) listen(conn *packet.Conn) {
	frame := make([]byte, 100)
	for {
		n, _, err := conn.ReadFrom(frame)
		if err != nil {
			return
		}
		const ip, icmp, request = 14, 34, 8
		if n > icmp && frame[12] == 8 && frame[13] == 0 && frame[ip+9] == 1 && frame[icmp] == request {
			l.mu.Lock()
			l.times = append(l.times, time.Now())
			l.mu.Unlock()
		}
	}
}

// First returns the time of the first request at or after since. ok is false if there was none.
func (l *PingTap) First(since time.Time) (_ time.Time, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := slices.BinarySearchFunc(l.times, since, time.Time.Compare)
	if i == len(l.times) {
		return time.Time{}, false
	}
	return l.times[i], true
}
