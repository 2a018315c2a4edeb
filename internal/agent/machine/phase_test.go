package machine

import (
	"log/slog"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
)

// TestPhases covers the valid phase sequences and the events that must be rejected in them.
func TestPhases(t *testing.T) {
	type step struct {
		e    phaseEvent
		of   string
		want guestPhase
		bad  bool
	}
	for _, tt := range []struct {
		name  string
		begin guestPhase
		steps []step
	}{
		{"migration", guestPhase{}, []step{
			{sendBegan, "i", guestPhase{sending, "i"}, false},
			{saveBegan, "", guestPhase{sending, "i"}, true},
			{disksReleased, "", guestPhase{handingOver, "i"}, false},
			{saveBegan, "", guestPhase{handingOver, "i"}, true},
			{sendBegan, "j", guestPhase{handingOver, "i"}, true},
			{sendEnded, "", guestPhase{handingOver, "i"}, false},
		}},
		{"aborted after transfer", guestPhase{handingOver, "i"}, []step{
			{migrationAborted, "", guestPhase{steady, "i"}, false},
			{guestResumed, "", guestPhase{steady, "i"}, false},
			{sendBegan, "j", guestPhase{sending, "j"}, false},
		}},
		{"resumed before the sender sees the abort", guestPhase{sending, "i"}, []step{
			{guestResumed, "", guestPhase{sending, "i"}, false},
			{sendEnded, "", guestPhase{steady, "i"}, false},
		}},
		{"disks are released only while sending", guestPhase{}, []step{{disksReleased, "", guestPhase{}, true}}},
		{"incoming migration", guestPhase{}, []step{
			{receiveBegan, "", guestPhase{arriving, ""}, false},
			{sendBegan, "i", guestPhase{arriving, ""}, true},
			{saveBegan, "", guestPhase{arriving, ""}, true},
			{guestResumed, "", guestPhase{}, false},
		}},
		{"save", guestPhase{}, []step{
			{saveBegan, "", guestPhase{is: saving}, false},
			{saveBegan, "", guestPhase{is: saving}, true},
			{sendBegan, "i", guestPhase{is: saving}, true},
			{saveEnded, "", guestPhase{}, false},
			{saveEnded, "", guestPhase{}, true},
		}},
		{"restore", guestPhase{restored, "c"}, []step{
			{saveBegan, "", guestPhase{restored, "c"}, true},
			{migrationAborted, "", guestPhase{restored, "c"}, false},
			{restoreSettled, "", guestPhase{}, false},
			{saveBegan, "", guestPhase{is: saving}, false},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a, g := newReconciler(reconcile.Env{Log: slog.New(slog.DiscardHandler)}, Options{}), newGuest("m-1", nil, guestSeen{phase: tt.begin})
			for _, s := range tt.steps {
				if err := a.table.transition(g, s.e, s.of); g.phase != s.want || (err != nil) != s.bad {
					t.Fatalf("%v: got phase %v, error %v; want phase %v, rejected %v", s.e, g.phase, err, s.want, s.bad)
				}
			}
		})
	}
}

// For any sequence of events, a guest's disks are released only while its memory is being sent to
// another server. The guest can always return to the steady phase.
func TestPhasesReturnToSteady(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := guestPhase{is: rapid.SampledFrom([]phase{steady, restored}).Draw(t, "begins")}
		for _, e := range rapid.SliceOf(rapid.Map(rapid.IntRange(0, int(migrationAborted)), func(n int) phaseEvent { return phaseEvent(n) })).Draw(t, "events") {
			before := p.is
			next, err := p.after(e, "")
			if err == nil && next.is == handingOver && before != sending && before != handingOver {
				t.Fatalf("%v: disks released in phase %v", e, before)
			}
			p = next
		}
		for _, e := range []phaseEvent{restoreSettled, saveEnded, sendEnded, guestResumed} {
			p, _ = p.after(e, "")
		}
		if p.is != steady {
			t.Errorf("final phase is %v, want steady", p.is)
		}
	})
}
