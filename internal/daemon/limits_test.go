package daemon

import "testing"

func TestDataPortLimitsConfinedServers(t *testing.T) {
	d := &dataPort{limited: func(id string) bool { return id != "voter" }}
	var open func(id string, want int) int // opens nested connections, and returns how many were served
	open = func(id string, want int) (served int) {
		if want > 0 {
			d.withinLimit(id, func() { served = 1 + open(id, want-1) })
		}
		return served
	}
	for range 2 { // closed connections no longer count
		for id, want := range map[string]int{"confined": maxDataConnections, "voter": maxDataConnections + 1} {
			if got := open(id, maxDataConnections+1); got != want {
				t.Errorf("%s: %d connections were served, want %d", id, got, want)
			}
		}
	}
}
