package machine

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

func TestNextForProtection(t *testing.T) {
	const named, syncing, valid = record.StandbyNamed, record.StandbySyncing, record.StandbyValid
	running := &guestSeen{adopted: true, status: hypervisor.Status{State: hypervisor.Running}}
	off := &guestSeen{adopted: true, status: hypervisor.Status{State: hypervisor.ShutDown}}
	for name, tt := range map[string]struct {
		phase catalogv1.StandbyPhase
		seen  protectionSeen
		want  protectStep
	}{
		"ready":               {named, protectionSeen{guest: running, disksReady: true}, stream},
		"disks not ready":     {named, protectionSeen{guest: running}, noProtectStep},
		"incomplete":          {syncing, protectionSeen{guest: running, begun: true}, noProtectStep},
		"complete":            {syncing, protectionSeen{guest: running, begun: true, protected: true}, validate},
		"same latency":        {valid, protectionSeen{guest: running, begun: true, protected: true, latency: time.Second, reported: time.Hour}, noProtectStep},
		"other latency":       {valid, protectionSeen{guest: running, begun: true, protected: true, reported: time.Hour}, validate},
		"stream failed":       {valid, protectionSeen{guest: running, begun: true, protected: true, failure: "lost"}, removeFailedStandby},
		"disk grows":          {valid, protectionSeen{guest: running, begun: true, next: grow}, removeStandby},
		"powered off":         {valid, protectionSeen{guest: off, begun: true, next: kill}, removeStandby},
		"powered off early":   {named, protectionSeen{guest: off, next: kill}, noProtectStep},
		"QEMU died":           {valid, protectionSeen{begun: true, failure: "lost"}, yieldToStandby},
		"QEMU is killed":      {valid, protectionSeen{guest: running, begun: true, failure: "lost", next: kill}, noProtectStep},
		"QEMU died too early": {syncing, protectionSeen{begun: true}, removeFailedStandby},
		// QEMU may not answer until its volumes are attached, which waits for the removal.
		"new daemon":  {valid, protectionSeen{guest: &guestSeen{}, next: adopt}, removeStandby},
		"taking over": {record.StandbyTakingOver, protectionSeen{next: takeOver}, noProtectStep},
		"taken over":  {record.StandbyTakingOver, protectionSeen{guest: running}, removeStandby},
	} {
		m := &catalogv1.Machine{
			Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
			Assignment: &catalogv1.Assignment{
				ServerId: "a", Epoch: 3, Standby: &catalogv1.Standby{Epoch: 3, Phase: tt.phase, Latency: durationpb.New(time.Second)},
			},
		}
		if got, _ := nextForProtection(m, "a", tt.seen, true); got != tt.want {
			t.Errorf("%s: got %v, want %v", name, got, tt.want)
		}
		if got, want := waitsForStandby(m, "a", start, false), tt.phase == syncing || tt.phase == valid; got != want {
			t.Errorf("%s: a new guest waits = %v, want %v", name, got, want)
		}
		m.Assignment.Epoch++
		if got, _ := nextForProtection(m, "a", tt.seen, true); got != noProtectStep {
			t.Errorf("%s: got %v for the standby of an earlier guest", name, got)
		}
	}
}
