package controller

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// volume asks a volume's store to plan the volume's placement and snapshots, or finishes the
// volume's removal.
func (p *Planner) volume(v *catalogv1.Volume) {
	if record.AwaitsReplicas(v) || p.volumeSettled(v) {
		return
	}
	store, next := p.driverOf(v), proto.CloneOf(v)
	var events []*argonv1.Event
	if v.GetRemoving() {
		if !p.detachFromLostServer(next) {
			return
		}
		if store.PlanRemoval(p.pass(), next) {
			p.deleteVolume(v)
			return
		}
	} else {
		events = store.PlanPlacement(p.pass(), next)
		events = append(events, p.dropAbandoned(next)...)
		events = append(events, store.PlanSnapshots(p.pass(), next)...)
		p.scrub(next)
	}
	if proto.Equal(v, next) {
		return
	}
	p.ledger.PutVolume(next)
	p.act(Action{
		Why:    fmt.Sprintf("update the replicas, snapshots or base of volume %s", v.GetMeta().GetName()),
		Put:    []proto.Message{next},
		Events: events,
	})
}

// volumeSettled reports whether a volume clearly needs no action. This fast path matters after a
// server is lost, when it applies to nearly all of that server's volumes. Without it, half of the
// planning time would go to copying and comparing their records.
func (p *Planner) volumeSettled(v *catalogv1.Volume) bool {
	return !v.GetRemoving() && v.GetTemporaryFor() == nil && v.GetBackupJobId() == "" && len(v.GetSnapshots()) == 0 &&
		p.driverOf(v).Settled(p.pass(), v) && !p.scrubDue(v)
}

// status deletes a volume's status record once the volume is no longer attached. That record holds
// the last report of the volume's primary.
func (p *Planner) status(*argonv1.PrimaryStatus) {
	volumeID := p.subject.ID
	if v := p.st.Volumes.Get(volumeID); v.GetAttachment() == nil {
		p.act(Action{Why: "clear the status of a detached volume", ClearStatus: volumeID})
	}
}

// detachFromLostServer clears a volume's attachment if its server is lost. It returns false while a
// live server still has the volume attached.
func (p *Planner) detachFromLostServer(v *catalogv1.Volume) bool {
	if a := v.GetAttachment(); a != nil {
		if !p.lost(a.GetServerId()) {
			return false
		}
		v.Attachment = nil
	}
	return true
}

func (p *Planner) deleteVolume(v *catalogv1.Volume) {
	p.ledger.DeleteVolume(v)
	p.act(Action{
		Why:    fmt.Sprintf("remove volume %s", v.GetMeta().GetName()),
		Delete: []proto.Message{v},
		Events: []*argonv1.Event{record.VolumeEvent(v, argonv1.Severity_SEVERITY_INFO, "volume-removed", "removed")},
	})
}

// pass returns the inputs that a storage driver needs to plan its volumes in the current controller
// pass.
func (p *Planner) pass() driver.Pass {
	return driver.Pass{State: p.st, Now: p.now, Scheduler: scheduler{p}}
}

// scheduler implements driver.Scheduler for the plan in progress.
type scheduler struct{ p *Planner }

func (s scheduler) LostPastGrace(serverID string) bool { return s.p.lostPastGrace(serverID) }

func (s scheduler) Wait() { s.p.wait() }

func (s scheduler) ChooseServers(v *catalogv1.Volume, count int, stay []string) []string {
	want := placement.AdditionalReplicas(s.p.st, v, count)
	want.Stay = stay
	found, _ := s.p.ledger.PlaceReplicas(want) // an error only explains why there are too few
	return found
}
