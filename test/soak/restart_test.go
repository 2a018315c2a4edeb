package soak

import (
	"strings"
	"testing"
	"time"
)

// checkRestarts checks that a workload lost its memory only when its server was killed or another
// server took it over. noun is "machine" or "instance".
func (w *soakEnv) checkRestarts(noun, name string, restarts []Restart) {
	var placements []Incident
	for _, e := range w.Events(w.S(1), noun+"-placed", time.Unix(0, 0)) {
		if server, ok := strings.CutPrefix(e.GetMessage(), "starting on "); ok && e.GetSubjectName() == name {
			at := w.realTime(e.GetTime().AsTime())
			placements = append(placements, Incident{Server: server, Began: at, End: at})
		}
	}
	for _, r := range restarts {
		if !r.Justified(w.kills, placements) {
			w.T.Errorf("%s lost its memory on %v between %.3fs and %.3fs without a kill or a takeover",
				name, r.Servers, r.Before.Sub(w.began).Seconds(), r.After.Sub(w.began).Seconds())
		}
	}
	w.logf("%s: restarted %d times", name, len(restarts))
}

// realTime corrects a timestamp that may come from a stepped clock.
func (w *soakEnv) realTime(stamp time.Time) time.Time {
	for _, step := range w.clockSteps {
		if at := stamp.Add(-step.offset); !at.Before(step.began) && !at.After(step.end) {
			return at
		}
	}
	return stamp
}

func TestRestartJustified(t *testing.T) {
	at := func(server string, second int64) []Incident {
		return []Incident{{Server: server, Began: time.Unix(second, 0), End: time.Unix(second+1, 0)}}
	}
	restart := Restart{Started: time.Unix(4, 0), Before: time.Unix(10, 0), After: time.Unix(20, 0), Servers: []string{"s1"}}
	for _, tt := range []struct {
		name              string
		kills, placements []Incident
		want              bool
	}{
		{name: "no cause"},
		{name: "server killed", kills: at("s1", 15), want: true},
		{name: "server killed earlier", kills: at("s1", 5)},
		{name: "server killed later", kills: at("s1", 25)},
		{name: "other server killed", kills: at("s2", 15)},
		{name: "taken over", placements: at("s2", 15), want: true},
		{name: "taken over while still running", placements: at("s2", 5), want: true},
		{name: "placed before the old run", placements: at("s2", 1)},
		{name: "placed on the same server", placements: at("s1", 15)},
	} {
		if got := restart.Justified(tt.kills, tt.placements); got != tt.want {
			t.Errorf("%s: Justified = %v, want %v", tt.name, got, tt.want)
		}
	}
}
