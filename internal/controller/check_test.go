package controller

import (
	"context"
	"log/slog"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// The full-catalog check reports changes that incremental planning missed. It must not report a
// change that the leader has committed but that the leader's view does not show yet. It must report
// a change that is still needed after the view has caught up.
func TestCheckWaitsForOwnChanges(t *testing.T) {
	for _, made := range []bool{true, false} {
		f := newFixture("a")
		f.VolumeStatus.Put("v", &argonv1.PrimaryStatus{VolumeId: "v"})
		s, p := planInput{st: f.State, now: noon, seen: f.watched(noon)}, NewPlanner()
		c := &check{log: slog.New(slog.DiscardHandler), ahead: changes(p.Plan(s.st, catalog.Changes{All: true}, s.now, s.seen))}
		c.sync = func(context.Context) error {
			if s.st = s.st.Clone(); made {
				s.st.VolumeStatus.Delete("v")
			}
			return nil
		}
		var missed []Action
		for range 3 {
			missed = append(missed, c.missed(t.Context(), p, s)...)
			c.running.Wait()
		}
		if changes(missed) == made {
			t.Errorf("committed = %v: missed = %v", made, missed)
		}
	}
}
