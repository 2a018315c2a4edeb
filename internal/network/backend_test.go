package network

import (
	"sync/atomic"
	"testing"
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
