package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/chans"
	device "github.com/argon-cluster/argon/internal/volume"
)

// This file executes the steps that volume.go chooses.

// volume is the local state of a volume's attachment.
type volume struct {
	attached   demand
	attachment Attachment // nil if not attached
	watched    bool
	// detaching is true while the volume is being detached, during which it is not available to
	// machines or clients.
	detaching bool
	// The why field holds the reason that the volume is not attached although it should be.
	why string
	// needsGuestRestart is true if an attempt to reattach the volume was refused with
	// ErrGuestRestartRequired. The running guest must exit before the volume can be attached again.
	needsGuestRestart bool
	connections       int
	// unclean is the error from the last detach. It is reset when the volume is attached again.
	unclean error
	// yielded is when this server last detached the volume because another server requested it.
	yielded time.Time
	// blockedSince is when a local machine started waiting for a confined server to release the
	// volume.
	blockedSince time.Time
	// reported is when the volume's status was last written.
	reported time.Time
}

// volume returns the entry for a volume, creating it if necessary. The caller must hold rc.mu.
func (rc *Reconciler) volume(id string) *volume {
	v := rc.volumes[id]
	if v == nil {
		v = &volume{}
		rc.volumes[id] = v
	}
	return v
}

func (v *volume) observe(now time.Time) volumeSeen {
	s := volumeSeen{attached: v.attached, connections: v.connections, yielded: now.Sub(v.yielded) < yieldTime}
	if v.attachment != nil {
		s.ready, s.ended = chans.IsClosed(v.attachment.Ready()), chans.IsClosed(v.attachment.Done())
	}
	return s
}

// releaseTimeout is how long a machine waits for a confined server to detach a volume. It applies
// when the confined server has the volume attached only for background work, such as a resync or
// scrub. After the timeout, the machine's server takes the volume over. A takeover is safe at any
// time, but costs a resync.
const releaseTimeout = 30 * time.Second

// releaseOverdue tracks how long a machine on this server has been waiting for a confined server to
// detach the volume. It reports whether the wait has reached releaseTimeout.
func (v *volume) releaseOverdue(st *catalog.State, rec *catalogv1.Volume, serverID string, want demand, now time.Time) bool {
	a := rec.GetAttachment()
	if want.use != forMachine || a.GetServerId() == serverID || !record.Revocable(a, st.Servers.Get(a.GetServerId())) {
		v.blockedSince = time.Time{}
		return false
	}
	if v.blockedSince.IsZero() {
		v.blockedSince = now
	}
	return now.Sub(v.blockedSince) >= releaseTimeout
}

// Plan adds the next job for each volume that is attached, or may have to be attached, on this server.
func (p *Pass) Plan(guests Guests) {
	rc := p.rc
	concerned := p.ownVolumes()
	for id := range concerned {
		rc.volume(id)
	}
	p.countGateways()
	for id, local := range rc.volumes {
		v := p.plan.State.Volumes.Get(id)
		if !concerned[id] && local.attachment == nil && local.connections == 0 {
			delete(rc.volumes, id)
			continue
		}
		if err := p.plan.Object(catalog.KindVolume, id, func() { p.planVolume(id, v, local, guests) }); err != nil {
			local.why = err.Error()
		}
	}
}

// maxGateways limits the idle volumes of one project that a server attaches at once, because each volume in Ceph then has a
// process that no quota counts. A group snapshot needs all disks of a machine at once.
const maxGateways = 32

func (p *Pass) countGateways() {
	p.gateways = map[string]int{}
	if p.plan.State.Stores.Len() == 0 {
		return
	}
	for id, local := range p.rc.volumes {
		v := p.plan.State.Volumes.Get(id)
		if len(v.GetRbdImages()) > 0 && (local.attached.use == forMaintenance || p.isAttachingForMaintenance(id)) {
			p.gateways[v.GetMeta().GetProject()]++
		}
	}
}

func (p *Pass) isAttachingForMaintenance(id string) bool {
	j := p.plan.Running(jobKey(id))
	return j != nil && j.Step == jobStep(attach, demand{use: forMaintenance})
}

func jobKey(volumeID string) string { return "volume/" + volumeID }

func jobStep(step volumeStep, want demand) string { return fmt.Sprint(step, want) }

// admitMaintenance reports whether an idle volume may be attached now, and counts it.
func (p *Pass) admitMaintenance(v *catalogv1.Volume) bool {
	if len(v.GetRbdImages()) == 0 || p.isAttachingForMaintenance(v.GetMeta().GetId()) {
		return true
	}
	p.gateways[v.GetMeta().GetProject()]++
	return p.gateways[v.GetMeta().GetProject()] <= maxGateways
}

// ownVolumes returns the IDs of the volumes that this server may have to attach: those with a local
// replica, and the disks of its machines.
func (p *Pass) ownVolumes() map[string]bool {
	ids := map[string]bool{}
	for v := range p.plan.State.VolumesOn(p.rc.ServerID) {
		ids[v.GetMeta().GetId()] = true
	}
	for m := range p.plan.State.MachinesOn(p.rc.ServerID) {
		for _, id := range m.GetSpec().GetVolumeIds() {
			ids[id] = ids[id] || p.plan.State.Volumes.Has(id)
		}
	}
	return ids
}

func (p *Pass) planVolume(id string, v *catalogv1.Volume, local *volume, guests Guests) {
	rc, key := p.rc, jobKey(id)
	seen := local.observe(p.plan.Now)
	for _, m := range machinesOf(p.plan.State, id) {
		seen.handingOver = seen.handingOver || guests.HandingOver[m.GetMeta().GetId()]
	}
	want := demandFor(p.plan.State, v, rc.ServerID, seen, guests.Current)
	seen.overdue = local.releaseOverdue(p.plan.State, v, rc.ServerID, want, p.plan.Now)
	var step volumeStep
	step, local.why = nextForVolume(p.plan.State, v, rc.ServerID, seen, want, guests.Current, p.plan.Allowed)
	j := reconcile.Job{Step: jobStep(step, want)}
	switch step {
	case stepNone:
		if local.attachment != nil && local.attached.use != forArrival {
			p.reportVolume(id, local)
			p.planConnected(v, local)
		}
		return
	case standBy:
		size := int64(v.GetSizeBytes())
		j.Run = func(ctx context.Context) error { return rc.standBy(ctx, id, size, want) }
	case stepRequestRelease:
		j.Run = func(ctx context.Context) error { return rc.requestRelease(ctx, id) }
	case attach:
		if local.needsGuestRestart && want.guestRuns {
			return // The guest must be killed first.
		}
		if want.use == forMaintenance && !p.admitMaintenance(v) {
			return
		}
		if _, err := p.plan.Failure(key); err != nil {
			local.why = err.Error()
		}
		local.needsGuestRestart = false
		req := AttachRequest{AttachRequest: device.AttachRequest{
			Store: v.GetStore(), VolumeID: id, MachineID: want.machineID, Epoch: v.GetEpoch(), GuestRuns: want.guestRuns,
		}, ForInstance: record.IsContainer(p.plan.State.Machines.Get(want.machineID))}
		if local.attached.use == forArrival {
			req.Standby = local.attachment
		}
		j.Cancelable, j.Run = true, func(ctx context.Context) error { return rc.attach(ctx, req, want) }
	case detach:
		if by := v.GetAttachment().GetRequestedBy(); by != "" && by != rc.ServerID {
			local.yielded = p.plan.Now
		}
		users := local.connections
		j.Run = func(ctx context.Context) error { return rc.detach(ctx, id, local, users) }
	case drop:
		j.Run = func(context.Context) error { return rc.drop(id, local) }
	case stepClearAttachment:
		epoch := v.GetEpoch()
		j.Run = func(ctx context.Context) error { return rc.clearAttachment(ctx, id, epoch) }
	}
	p.plan.Add(key, j)
}

// clearAttachment clears a stale attachment from the record of a volume that is being removed. Such
// a volume cannot be attached again.
func (rc *Reconciler) clearAttachment(ctx context.Context, id string, epoch uint64) error {
	_, err := rc.Store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
		if !v.GetRemoving() || v.GetEpoch() != epoch || v.GetAttachment().GetServerId() != rc.ServerID {
			return reconcile.ErrStale
		}
		v.Attachment = nil
		return nil
	})
	if err != nil {
		return fmt.Errorf("clear attachment of removed volume: %w", err)
	}
	return nil
}

func (rc *Reconciler) attach(ctx context.Context, req AttachRequest, want demand) error {
	attachment, err := rc.driver.Attach(ctx, req)
	rc.mu.Lock()
	defer rc.mu.Unlock()
	local := rc.volume(req.VolumeID)
	if err != nil {
		local.needsGuestRestart = errors.Is(err, ErrGuestRestartRequired)
		return fmt.Errorf("attach volume: %w", err)
	}
	local.attachment, local.attached, local.unclean = attachment, want, nil
	local.watched, local.reported = false, time.Time{}
	return nil
}

// standBy creates the socket of a volume whose machine is migrating to this server.
func (rc *Reconciler) standBy(ctx context.Context, id string, size int64, want demand) error {
	attachment, err := rc.driver.StandBy(ctx, id, want.machineID, size)
	if err != nil {
		return fmt.Errorf("create the volume's socket for an incoming migration: %w", err)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	local := rc.volume(id)
	local.attachment, local.attached, local.watched = attachment, want, false
	return nil
}

// detach ends an attachment cleanly. This can time out if replicas do not respond. The volume is
// then not marked clean, and the next primary reconciles the replicas. If a client has connected
// since the detach was planned, detach does nothing, and the next reconcile pass decides again.
func (rc *Reconciler) detach(ctx context.Context, id string, local *volume, users int) error {
	rc.mu.Lock()
	again := local.connections > users
	local.detaching = !again
	rc.mu.Unlock()
	if again {
		return nil
	}
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachTimeout)
	defer cancel()
	// When the daemon shuts down, allow a little more time for a clean detach.
	defer context.AfterFunc(ctx, func() { time.AfterFunc(shutdownTimeout, cancel) })()
	err := local.attachment.Detach(limited)
	rc.mu.Lock()
	local.unclean = err
	rc.mu.Unlock()
	rc.jobs.Wake()
	rc.forget(local)
	if err != nil {
		rc.Log.Warn("failed to detach volume cleanly", "volume", id, "err", err)
	}
	return nil
}

// drop discards an attachment that has ended. It returns the error of one for background work, so that the Runner pauses before
// the next attempt. That attempt would otherwise follow at once, and may fail in the same way.
func (rc *Reconciler) drop(id string, local *volume) error {
	use, err := local.attached.use, local.attachment.Err()
	local.attachment.Abandon()
	rc.forget(local)
	if err != nil && use == forMaintenance {
		return fmt.Errorf("maintain volume: %w", err)
	}
	if err != nil {
		rc.Log.Warn("volume was detached unexpectedly", "volume", id, "err", err)
	}
	return nil
}

// forget clears the local state of an attachment that has ended. The volume's status in the catalog
// is cleared by the leader, not here.
func (rc *Reconciler) forget(local *volume) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	local.attachment, local.attached, local.detaching = nil, demand{}, false
}

// DetachAll cleanly detaches all volumes when the daemon shuts down, so that the next daemon does
// not have to resync. Guests that keep running wait for that daemon.
func (rc *Reconciler) DetachAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, shutdownTimeout)
	defer cancel()
	var wg sync.WaitGroup
	rc.mu.Lock()
	for id, v := range rc.volumes {
		if attachment := v.attachment; attachment != nil {
			wg.Go(func() {
				if err := attachment.Detach(ctx); err != nil {
					rc.Log.Warn("failed to detach volume cleanly", "volume", id, "err", err)
				}
			})
		}
	}
	rc.mu.Unlock()
	wg.Wait()
}

// Watch triggers a pass whenever an attachment becomes ready or ends.
func (p *Pass) Watch(ctx context.Context) {
	rc := p.rc
	for _, v := range rc.volumes {
		if v.attachment == nil || v.watched {
			continue
		}
		v.watched = true
		attachment := v.attachment
		rc.jobs.Go(func() {
			ready := attachment.Ready()
			for {
				select {
				case <-ready:
					ready = nil
				case <-attachment.Done():
					rc.jobs.Wake()
					return
				case <-ctx.Done():
					return
				}
				rc.jobs.Wake()
			}
		})
	}
}

// reportVolume writes the volume's status to the catalog if the status has changed. This server is
// the volume's primary.
func (p *Pass) reportVolume(id string, local *volume) {
	rc := p.rc
	now := local.attachment.Status()
	now.VolumeId = id
	old := p.plan.State.VolumeStatus.Get(id)
	now.Updated, now.Detail = old.GetUpdated(), fieldlimit.Truncate(now.GetDetail())
	if proto.Equal(old, now) {
		return
	}
	onlyProgress := old.GetCondition() == now.GetCondition() && len(old.GetResyncs()) == len(now.GetResyncs())
	if onlyProgress && p.plan.Now.Sub(local.reported) < reconcile.ProgressInterval {
		return
	}
	now.Updated = timestamppb.New(p.plan.Now)
	p.plan.Add("volume-status/"+id, reconcile.Job{Step: "report", Run: func(ctx context.Context) error {
		rc.mu.Lock()
		local.reported = rc.Now()
		rc.mu.Unlock()
		if err := rc.Store.PutVolumeStatus(ctx, now); err != nil {
			return fmt.Errorf("report volume status: %w", err)
		}
		return nil
	}})
}

// planConnected keeps the Connected flag in the volume's record up to date. The flag blocks
// operations that would disrupt a connected client. A volume that is being rolled back cannot be
// marked connected until the rollback is done.
func (p *Pass) planConnected(v *catalogv1.Volume, local *volume) {
	rc, at := p.rc, v.GetAttachment()
	want := local.connections > 0
	if at.GetServerId() != rc.ServerID || at.GetMachineId() != "" || at.GetConnected() == want || want && v.GetRollbackTo() != 0 {
		return
	}
	id, epoch := v.GetMeta().GetId(), v.GetEpoch()
	p.plan.Add("volume-connected/"+id, reconcile.Job{Step: "record", Run: func(ctx context.Context) error {
		_, err := rc.Store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
			if v.GetEpoch() != epoch || v.GetAttachment() == nil || want && v.GetRollbackTo() != 0 {
				return reconcile.ErrStale
			}
			v.Attachment.Connected = want
			return nil
		})
		if err != nil {
			return fmt.Errorf("save the volume connection in the catalog: %w", err)
		}
		return nil
	}})
}

// requestRelease asks another server to detach a volume that this server needs. The other server
// has the volume attached only for background work, such as a resync or scrub.
func (rc *Reconciler) requestRelease(ctx context.Context, id string) error {
	_, err := rc.Store.Volumes.Update(ctx, id, func(v *catalogv1.Volume) error {
		at := v.GetAttachment()
		if at == nil || at.GetConnected() || at.GetMachineId() != "" || at.GetRequestedBy() == rc.ServerID {
			return reconcile.ErrStale
		}
		at.RequestedBy = rc.ServerID
		return nil
	})
	if err != nil {
		return fmt.Errorf("ask the server that has the volume attached to release it: %w", err)
	}
	return nil
}
