package machine

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// observeDisks summarizes the state of the volume attachments that a machine's guest needs or uses.
func (p *Pass) observeDisks(m *catalogv1.Machine) disksSeen {
	seen := disksSeen{ready: true}
	for _, id := range p.disksOf(m) {
		disk := p.volumes.DiskState(id, m.GetMeta().GetId())
		seen.sizes = append(seen.sizes, p.plan.State.Volumes.Get(id).GetSizeBytes())
		seen.ready = seen.ready && disk.WaitReason == ""
		seen.held, seen.full = seen.held || disk.Held, seen.full || disk.Full
		seen.waitReason, seen.endReason = cmp.Or(seen.waitReason, disk.WaitReason), cmp.Or(disk.FailReason, seen.endReason)
	}
	return seen
}

// disksOf returns the volumes that a machine's guest currently uses. If the guest has not started
// yet, it returns the volumes that the guest will start with. It excludes volumes that are waiting
// to be hot-plugged.
func (p *Pass) disksOf(m *catalogv1.Machine) []string {
	c := p.plan.State.Checkpoints.Get(m.GetRun().GetResume().GetCheckpointId())
	switch local := p.rc.table.machines[m.GetMeta().GetId()]; {
	case local != nil && len(local.guests) > 0 || reconcile.MigratesTo(m, p.rc.ServerID) || record.TakingOver(m):
		return record.AsStarted(m).GetSpec().GetVolumeIds()
	case c != nil:
		woken := proto.CloneOf(m)
		woken.Assignment.ActiveHardware = record.HardwareAt(m, c)
		return record.AsStarted(woken).GetSpec().GetVolumeIds()
	}
	return record.DesiredDisks(m)
}

// hasPluggableDisk reports whether any volume is ready to be hot-plugged into the machine's guest.
func (p *Pass) hasPluggableDisk(m *catalogv1.Machine) bool {
	return slices.ContainsFunc(record.PendingChange(m).Attach, func(id string) bool {
		return p.volumes.Serves(id, m.GetMeta().GetId())
	})
}
