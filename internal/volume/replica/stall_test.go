package replica

import "testing"

func TestStallTracker(t *testing.T) {
	var o stallTracker
	check := func(what string, want bool) {
		t.Helper()
		if is := o.stalled(); is != want {
			t.Errorf("%s: %t", what, is)
		}
	}
	check("no requests", false)
	first := o.begin()
	check("request newer than the last check", false)
	second := o.begin()
	check("first request pending", true)
	o.end(first)
	check("second request is newer", false)
	check("second request pending", true)
	check("second request still pending", true)
	o.end(second)
	check("all answered", false)
	for range 3 { // a busy disk always has a pending request, but never an old one
		was := o.begin()
		check("only a new request", false)
		o.end(was)
	}
}
