package network

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestConnectionWaitsForStartingBackend(t *testing.T) {
	var lookups atomic.Int32
	w := newTestCluster(t, func(o *Options) {
		lookUp := o.LocalPort
		o.LocalPort = func(target Target) (string, bool) {
			address, ok := lookUp(target)
			return address, ok && lookups.Add(1) > 1
		}
	})
	w.guest(web)
	w.publish(Publication{Port: 8080, Target: web, ServerID: "b", Starting: true})
	if got, err := roundTrip(t, w.dial(<-w.listenAddr("a", "8080")), "abc"); got != "ABC" {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestRetriesDoNotGrowWithTheBackends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backends = 20
		attempts := 0
		p := NewPorts(Options{ServerID: "a", Log: slog.New(slog.DiscardHandler), LocalPort: func(Target) (string, bool) {
			attempts++
			return "", false
		}})
		l := &listener{ports: p, pubs: slices.Repeat([]Publication{{ServerID: "a", Starting: true}}, backends)}
		l.awaitBackend(t.Context(), nil)
		if most := 2*backends + int(backendWait/backendRetryInterval); attempts > most {
			t.Errorf("one connection made %d attempts, want at most %d", attempts, most)
		}
	})
}
