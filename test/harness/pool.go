package harness

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	sharedServers = 3
	// maxIdle is the maximum number of idle clusters in a Pool. Even idle clusters use CPU.
	maxIdle = 2
	// resetTimeout limits how long the Pool may take to reset a cluster between tests. If the reset
	// takes longer, the cluster is replaced.
	resetTimeout = time.Minute
)

// Network selects how the servers of a shared cluster are connected.
type Network int

const (
	// Loopback gives each server an address on the host's loopback interface.
	Loopback Network = iota
	// Namespaces gives each server a network namespace. It needs root.
	Namespaces
)

// Pool shares three-server clusters between tests, one test at a time. The zero
// value is ready to use, and a Pool is safe for concurrent use.
type Pool struct {
	mu   sync.Mutex
	idle []pooled // oldest first
}

type pooled struct {
	*devcluster.Cluster
	network Network
}

// Get returns a cluster that has all its servers running and no workloads, volumes, images, secrets
// or extra networks. When the test has passed, the cluster is reset and returned to the pool.
//
// The test is allowed to create objects and kill servers. It must call Up instead of Get in three
// cases: if it changes settings, membership, labels, disks or files; if it leaves a network link
// cut; or if it checks the whole event history.
func (p *Pool) Get(t testing.TB, network Network) *Cluster {
	t.Helper()
	if network == Namespaces {
		NeedRoot(t)
	}
	c := &Cluster{Cluster: p.take(network), T: t}
	if c.Cluster == nil {
		c.Cluster = start(t, devcluster.Options{Servers: sharedServers, Netns: network == Namespaces})
	} else {
		t.Logf("reusing the cluster in %s", c.Dir())
	}
	t.Cleanup(func() { p.release(c, network) })
	return c
}

// Close stops the idle clusters.
func (p *Pool) Close() error { return p.trim(0) }

func (p *Pool) take(network Network) *devcluster.Cluster {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.idle, func(c pooled) bool { return c.network == network })
	if i < 0 {
		return nil
	}
	c := p.idle[i].Cluster
	p.idle = slices.Delete(p.idle, i, i+1)
	return c
}

func (p *Pool) release(c *Cluster, network Network) {
	c.check()
	if c.T.Failed() {
		c.down()
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), resetTimeout)
	defer cancel()
	if err := reset(ctx, c.Cluster); err != nil {
		c.T.Logf("not reusing the cluster: %v", err)
		c.down()
		return
	}
	c.check() // The reset has removed all objects, so their remaining resources are leaks.
	if c.T.Failed() {
		c.down()
		return
	}
	p.mu.Lock()
	p.idle = append(p.idle, pooled{c.Cluster, network})
	p.mu.Unlock()
	if err := p.trim(maxIdle); err != nil {
		c.T.Error(err)
	}
}

// trim stops the oldest idle clusters until no more than the given number remain.
func (p *Pool) trim(keep int) error {
	p.mu.Lock()
	n := max(0, len(p.idle)-keep)
	surplus := slices.Clone(p.idle[:n])
	p.idle = p.idle[n:]
	p.mu.Unlock()
	var err error
	for _, c := range surplus {
		err = errors.Join(err, stop(c.Cluster))
	}
	return err
}

// reset restarts the stopped servers and removes all objects.
func reset(ctx context.Context, c *devcluster.Cluster) error {
	for _, s := range c.Servers() {
		condition, err := s.Condition()
		if err == nil && condition != "running" {
			err = s.Start(ctx)
		}
		if err != nil {
			return fmt.Errorf("restart %s: %w", s.Name, err)
		}
	}
	if err := c.WaitReady(ctx); err != nil {
		return err
	}
	// Removal is asynchronous and objects depend on each other, so repeat until nothing is left.
	for {
		err := removeAll(ctx, c.Servers()[0])
		if err == nil {
			return nil
		}
		if backoff.Sleep(ctx, 200*time.Millisecond) != nil {
			return err
		}
	}
}

// removeAll requests the removal of every object. It returns nil only if there were none.
func removeAll(ctx context.Context, s *devcluster.Server) error {
	var left error
	for _, kind := range []struct {
		noun  string
		flags []string
	}{
		{"route", nil},
		{"domain", nil},
		{"floating-ip", nil},
		{"firewall", nil},
		{"app", []string{"--force", "--yes"}},
		{"machine", []string{"--force", "--yes"}},
		{"share", []string{"--yes"}},
		{"volume", []string{"--yes"}},
		{"image", nil},
		{"secret", nil},
		{"network", nil},
	} {
		out, err := s.Exec(ctx, kind.noun, "ls")
		if err != nil {
			return err
		}
		for _, name := range firstColumn(out) {
			if kind.noun == "network" && name == record.DefaultNetwork {
				continue
			}
			_, err := s.Exec(ctx, append([]string{kind.noun, "rm", name}, kind.flags...)...)
			left = errors.Join(left, fmt.Errorf("%s %s still exists", kind.noun, name), err)
		}
	}
	return left
}

// firstColumn returns the first word of each row of a table, without the header.
func firstColumn(table string) []string {
	_, rows, _ := strings.Cut(table, "\n")
	var words []string
	for row := range strings.Lines(rows) {
		if fields := strings.Fields(row); len(fields) > 0 {
			words = append(words, fields[0])
		}
	}
	return words
}
