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

// Led notes when a Pinger's questions are led to one server, by the cable from the servers'
// second network. It tells how long the network took to follow a machine, without what its guest
// needs to answer.
type Led struct {
	mu    sync.Mutex
	times []time.Time
}

// LedTo notes them until the test ends.
func (c *Cluster) LedTo(s *devcluster.Server) *Led {
	c.T.Helper()
	var conn *packet.Conn
	if err := c.AtClients(func() error {
		d, err := net.InterfaceByName(s.LANCable())
		if err != nil {
			return err
		}
		conn, err = packet.Listen(d, packet.Raw, unix.ETH_P_ALL, nil) // only this shows what is sent, too
		return err
	}); err != nil {
		c.T.Fatal(err)
	}
	l := &Led{}
	var wg sync.WaitGroup
	wg.Go(func() { l.listen(conn) })
	c.T.Cleanup(func() {
		_ = conn.Close()
		wg.Wait()
	})
	return l
}

func (l *Led) listen(conn *packet.Conn) {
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

// First is when the first one came at or after a time; ok reports whether one has.
func (l *Led) First(since time.Time) (_ time.Time, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i, _ := slices.BinarySearchFunc(l.times, since, time.Time.Compare)
	if i == len(l.times) {
		return time.Time{}, false
	}
	return l.times[i], true
}
