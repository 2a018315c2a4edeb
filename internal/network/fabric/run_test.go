package fabric

import (
	"context"
	"errors"
	"net/netip"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/filter"
	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

var lab = layout.Network{ID: "lab", Name: "lab", Number: 1, Subnets: []netip.Prefix{subnet}}

// run runs a server's fabric until the test ends.
func (s *server) run(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error)
	go func() { ended <- s.Try(func() error { return s.fabric.Run(ctx) }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
}

func until(t *testing.T, what string, is func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !is(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out after 30s waiting until %s", what)
		}
	}
}

// TestRulesAreRestored checks that the firewall rules are restored shortly after the host's ruleset
// is flushed.
func TestRulesAreRestored(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	s.fabric.opts.Protect, s.fabric.opts.Protected = filter.Apply, filter.Installed
	s.networks = []layout.Network{lab}
	stand := func() (is bool) {
		s.Do(func() error { is = filter.Installed(); return nil })
		return is
	}
	s.run(t)
	until(t, "the rules are installed", stand)
	s.Do(func() error {
		c, err := nftables.New()
		if err != nil {
			return err
		}
		c.FlushRuleset()
		return c.Flush()
	})
	until(t, "the rules are restored", stand)
}

// TestClear checks that a server removes its network state from the host after leaving its cluster.
// That includes the state created by an earlier daemon.
func TestClear(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	s.fabric.opts.Protect, s.fabric.opts.Protected = filter.Apply, filter.Installed
	s.apply(lab)
	s.fabric.close() // the earlier daemon exits
	again := New(s.fabric.opts)
	s.Do(again.Clear)
	s.Do(func() error {
		list, err := netlink.LinkList()
		if len(list) != 1 || filter.Installed() {
			t.Errorf("devices or rules remain; devices: %v", list)
		}
		return err
	})
	s.Do(again.Clear) // nothing is left to remove
}

// TestServeFailure checks two cases that must not reconfigure the networks: a gateway service that
// fails to start, for example because its port is in use, and a catalog change that affects no
// network.
func TestServeFailure(t *testing.T) {
	s := newServer(t, "192.0.2.1")
	var made, served atomic.Int32
	s.fabric.opts.Protect = func([]layout.Network) error { made.Add(1); return nil }
	s.fabric.opts.Serve = func([]layout.Network) error { served.Add(1); return errors.New("port is in use") }
	s.networks = []layout.Network{lab}
	networks, changes := s.fabric.opts.Networks, make(chan struct{})
	s.fabric.opts.Networks = func() ([]layout.Network, <-chan struct{}) {
		list, _ := networks()
		return list, changes
	}
	s.run(t)
	until(t, "Serve is called", func() bool { return served.Load() > 0 })
	const many = 100
	for range many {
		changes <- struct{}{}
	}
	if n := served.Load(); n >= many {
		t.Errorf("Serve was called %d times without backoff", n)
	}
	until(t, "Serve is retried", func() bool { return served.Load() > 1 })
	if n := made.Load(); n != 1 {
		t.Errorf("networks were configured %d times, want 1", n)
	}
}

// TestCheckSupport checks that a capable host passes the check, and is left unchanged.
func TestCheckSupport(t *testing.T) {
	if err := networktest.NewHost(t).Try(func() error { return CheckSupport(filter.Apply) }); err != nil {
		t.Error(err)
	}
	const namespace = "/proc/thread-self/ns/net"
	host, _ := os.Readlink(namespace)
	err := CheckSupport(func([]layout.Network) error {
		trial, err := os.Readlink(namespace)
		if trial == host {
			return errors.New("the check changes the host's network")
		}
		return err
	})
	if err != nil {
		t.Error(err)
	}
	if err := CheckSupport(func([]layout.Network) error { return errors.New("no rules") }); err == nil {
		t.Error("the check succeeded although the rules could not be installed")
	}
}
