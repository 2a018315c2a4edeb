package machine

import (
	"log/slog"
	"testing"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/agent/reconcile"
)

// The lives that a guest can have, and what must be refused in them.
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
		{"it migrates", guestPhase{}, []step{
			{sendBegan, "i", guestPhase{sending, "i"}, false},
			{saveBegan, "", guestPhase{sending, "i"}, true},
			{disksLeave, "", guestPhase{handingOver, "i"}, false},
			{saveBegan, "", guestPhase{handingOver, "i"}, true},
			{sendBegan, "j", guestPhase{handingOver, "i"}, true},
			{sendEnded, "", guestPhase{handingOver, "i"}, false},
		}},
		{"it was sent, and stays", guestPhase{handingOver, "i"}, []step{
			{orderGone, "", guestPhase{steady, "i"}, false},
			{wentOn, "", guestPhase{steady, "i"}, false},
			{sendBegan, "j", guestPhase{sending, "j"}, false},
		}},
		{"it goes on before its sender knows that the order is gone", guestPhase{sending, "i"}, []step{
			{wentOn, "", guestPhase{sending, "i"}, false},
			{sendEnded, "", guestPhase{steady, "i"}, false},
		}},
		{"its disks don't leave unless it is sent", guestPhase{}, []step{{disksLeave, "", guestPhase{}, true}}},
		{"it arrives", guestPhase{}, []step{
			{stateAwaited, "", guestPhase{arriving, ""}, false},
			{sendBegan, "i", guestPhase{arriving, ""}, true},
			{saveBegan, "", guestPhase{arriving, ""}, true},
			{wentOn, "", guestPhase{}, false},
		}},
		{"it is saved", guestPhase{}, []step{
			{saveBegan, "", guestPhase{is: saving}, false},
			{saveBegan, "", guestPhase{is: saving}, true},
			{sendBegan, "i", guestPhase{is: saving}, true},
			{saveEnded, "", guestPhase{}, false},
			{saveEnded, "", guestPhase{}, true},
		}},
		{"it was restored", guestPhase{restored, "c"}, []step{
			{saveBegan, "", guestPhase{restored, "c"}, true},
			{orderGone, "", guestPhase{restored, "c"}, false},
			{recordCounts, "", guestPhase{}, false},
			{saveBegan, "", guestPhase{is: saving}, false},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			a, g := newReconciler(reconcile.Env{Log: slog.New(slog.DiscardHandler)}, Options{}), newGuest("m-1", nil, guestSeen{phase: tt.begin})
			for _, s := range tt.steps {
				if err := a.table.turn(g, s.e, s.of); g.phase != s.want || (err != nil) != s.bad {
					t.Fatalf("%v: it is %v, %v; want %v, refused %v", s.e, g.phase, err, s.want, s.bad)
				}
			}
		})
	}
}

// Whatever happens to a guest, it is let go of only by who sends it, and it comes to
// rest again.
func TestPhasesEnd(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		p := guestPhase{is: rapid.SampledFrom([]phase{steady, restored}).Draw(t, "begins")}
		for _, e := range rapid.SliceOf(rapid.Map(rapid.IntRange(0, int(orderGone)), func(n int) phaseEvent { return phaseEvent(n) })).Draw(t, "events") {
			before := p.is
			next, err := p.after(e, "")
			if err == nil && next.is == handingOver && before != sending && before != handingOver {
				t.Fatalf("%v: its disks leave, and it was %v", e, before)
			}
			p = next
		}
		for _, e := range []phaseEvent{recordCounts, saveEnded, sendEnded, wentOn} {
			p, _ = p.after(e, "")
		}
		if p.is != steady {
			t.Errorf("it stays %v", p.is)
		}
	})
}
