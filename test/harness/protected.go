package harness

import (
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
)

// Tally drives a counter.Tally, and fails the test at its first error.
type Tally struct {
	c      *Cluster
	conn   net.Conn
	closed atomic.Bool
	asking sync.WaitGroup

	mu sync.Mutex
	// count is the last answer, and waits holds the response times since the last call to Waits.
	count int
	waits []time.Duration
}

// StartTally asks the tiny guest over one connection to address, which is HOST:PORT, until Close or the end of the test.
func (c *Cluster) StartTally(address string) *Tally {
	c.T.Helper()
	t := &Tally{c: c}
	c.Eventually(address+" accepts the tally's connection", func() bool {
		var err error
		t.conn, err = c.DialContext(c.T.Context(), "tcp", address)
		return err == nil
	})
	t.asking.Go(func() {
		if err := t.ask(); !t.closed.Load() {
			c.T.Errorf("tally: %v", err)
		}
	})
	c.T.Cleanup(t.Close)
	return t
}

func (t *Tally) ask() error {
	for tally := counter.NewTally(t.conn); ; {
		asked := time.Now()
		count, err := tally.Next()
		if err != nil {
			return err
		}
		t.mu.Lock()
		t.count, t.waits = count, append(t.waits, time.Since(asked))
		t.mu.Unlock()
	}
}

func (t *Tally) answered() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.count
}

// WaitForProgress waits for more answers.
func (t *Tally) WaitForProgress() {
	t.c.T.Helper()
	before := t.answered()
	t.c.Eventually("the tally makes progress", func() bool { return t.c.T.Failed() || t.answered() > before+10 })
	if t.c.T.Failed() {
		t.c.T.FailNow()
	}
}

// Waits returns the response times since the previous call, in ascending order.
func (t *Tally) Waits() (waits []time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	waits, t.waits = t.waits, nil
	slices.Sort(waits)
	return waits
}

// Close closes the connection.
func (t *Tally) Close() {
	t.closed.Store(true)
	_ = t.conn.Close()
	t.asking.Wait()
}

// Protected waits until s reports that a machine has a valid standby, and returns the servers of both. The final arguments name
// servers that must be neither.
func (c *Cluster) Protected(s *devcluster.Server, machine string, not ...string) (primary, standby string) {
	c.T.Helper()
	c.Eventually(fmt.Sprintf("machine %s is protected, without %q", machine, not), func() bool {
		m, _ := c.Machine(s, machine)
		primary, standby = m.GetStatus().GetServerName(), m.GetStatus().GetProtection().GetStandby()
		return c.T.Failed() || m.GetStatus().GetProtection().GetProtected() && !slices.Contains(not, primary) && !slices.Contains(not, standby)
	})
	if c.T.Failed() {
		c.T.FailNow()
	}
	return primary, standby
}

// ConnectPostgres waits until the guest of DebianImage accepts a connection to PostgreSQL at ip.
func (c *Cluster) ConnectPostgres(ip string) (conn *pgx.Conn) {
	c.T.Helper()
	config, _ := pgx.ParseConfig("user=argon dbname=argon sslmode=disable connect_timeout=30 host=" + ip)
	config.DialFunc = c.DialContext
	c.Eventually("PostgreSQL accepts a connection", func() bool {
		var err error
		conn, err = pgx.ConnectConfig(c.T.Context(), config)
		return err == nil
	})
	return conn
}
