package replica

import (
	"context"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file writes the health of this server's disks to the server's catalog record. It also
// deletes replicas that were left on a failed disk.

// diskUse is the observed state of this server's disks. Reconciler.mu guards it.
type diskUse struct {
	leftovers map[Leftover]bool
	// unrecorded counts the replicas that remain on each retired disk although the catalog does not
	// list them. It is keyed by disk name.
	unrecorded map[string]int
	// The "measured" field is the time of the last disk measurement, and "usage" is the result of
	// that measurement. The "fill" field holds each disk's fill level.
	measured time.Time
	usage    *argonv1.Usage
	fill     map[string]fill
}

func (p *Pass) planDisk() {
	rc := p.rc
	server := p.plan.State.Servers.Get(rc.ServerID)
	p.own = &argonv1.Server{Meta: server.GetMeta(), Disks: withObserved(p.plan.State, server, rc.space.Disks(), p.plan.Now)}
	if server == nil {
		return
	}
	if !sameDisks(server.GetDisks(), p.own.GetDisks()) {
		p.plan.Add("disk", reconcile.Job{Step: "record disks", Run: rc.recordDisks})
	}
	for _, d := range p.own.GetDisks() {
		if d.GetLeaving() && d.GetName() != "" && !anyReplicaOn(p.plan.State, rc.ServerID, d.GetName()) {
			p.plan.Add("disk/"+d.GetName(), reconcile.Job{
				Step: "retire", Run: func(context.Context) error { return rc.retireDisk(d.GetName()) },
			})
		}
	}
	for l := range rc.disk.leftovers {
		if record.DiskHealthy(record.Disk(p.own, l.Disk)) {
			p.plan.Add(fmt.Sprintf("leftover/%s/%d", l.VolumeID, l.ReplicaID), reconcile.Job{
				Step: "delete", Run: func(context.Context) error { return rc.removeLeftover(l) },
			})
		}
	}
}

// ReplicaFound records that a replica exists on this server, as on a disk that has just been added.
func (rc *Reconciler) ReplicaFound(volumeID string, replicaID uint32) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	if !slices.Contains(rc.replicas[volumeID], replicaID) {
		rc.replicas[volumeID] = append(rc.replicas[volumeID], replicaID)
	}
}

// retireDisk stops using a disk on which the catalog lists no replica. The disk may still hold
// replicas that the catalog does not list, so retireDisk counts those first.
func (rc *Reconciler) retireDisk(name string) error {
	rc.mu.Lock()
	count := 0
	for volumeID, ids := range rc.replicas {
		for _, id := range ids {
			if rc.storage.Disk(volumeID, id) == name {
				count++
			}
		}
	}
	rc.disk.unrecorded[name] = max(rc.disk.unrecorded[name], count)
	rc.mu.Unlock()
	return rc.space.Retire(name, count > 0)
}

func anyReplicaOn(st *catalog.State, serverID, disk string) bool {
	for _, r := range placement.ReplicasOn(st, serverID) {
		if r.GetDisk() == disk {
			return true
		}
	}
	return false
}

// withObserved merges the disks that this server has observed with the operator's settings in the
// server's record. A disk that is in the record but was not observed stays in the list, marked as
// not found. It is dropped only after the operator has removed it and the catalog lists no replica
// on it.
func withObserved(st *catalog.State, s *argonv1.Server, observed []*argonv1.Disk, now time.Time) []*argonv1.Disk {
	for _, d := range s.GetDisks() {
		seen := slices.ContainsFunc(observed, func(o *argonv1.Disk) bool { return o.GetName() == d.GetName() })
		if !seen && (!d.GetLeaving() || anyReplicaOn(st, s.GetMeta().GetId(), d.GetName())) {
			missing := proto.CloneOf(d)
			missing.Problem = record.DiskNotFound
			observed = append(observed, missing)
		}
	}
	for _, d := range observed {
		was := record.Disk(s, record.DiskName(d))
		if was != nil {
			d.Class, d.Leaving, d.Since = was.GetClass(), was.GetLeaving(), was.GetSince()
			d.ChecksumErrors = max(d.GetChecksumErrors(), was.GetChecksumErrors())
		}
		if was == nil || was.GetProblem() != d.GetProblem() {
			d.Since = timestamppb.New(now)
		}
	}
	return observed
}

func sameDisks(a, b []*argonv1.Disk) bool {
	return slices.EqualFunc(a, b, func(a, b *argonv1.Disk) bool { return proto.Equal(a, b) })
}

func (rc *Reconciler) recordDisks(ctx context.Context) error {
	var was *argonv1.Server
	bounded, cancel := reconcile.WriteContext(ctx, rc.Store)
	defer cancel()
	is, err := rc.Store.Servers.Update(bounded, rc.ServerID, func(s *argonv1.Server) error {
		was = proto.CloneOf(s)
		if s.Disks = withObserved(rc.View.State(), s, rc.space.Disks(), rc.Now()); sameDisks(was.GetDisks(), s.GetDisks()) {
			return reconcile.ErrStale
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("save the disk state in the catalog: %w", err)
	}
	rc.mu.Lock()
	events := diskEvents(was, is, rc.disk.unrecorded)
	rc.mu.Unlock()
	for _, e := range events {
		rc.Emit(ctx, e)
	}
	return nil
}

// diskEvents returns the events for disks that were added, failed, recovered or were removed.
func diskEvents(was, is *argonv1.Server, unrecorded map[string]int) (events []*argonv1.Event) {
	emit := func(d *argonv1.Disk, severity argonv1.Severity, reason, what string) {
		events = append(events, record.ServerEvent(is, severity, reason, record.DescribeDisk(d)+" "+what))
	}
	for _, d := range is.GetDisks() {
		switch before := record.Disk(was, record.DiskName(d)); {
		case record.DiskHealthy(before) && !record.DiskHealthy(d):
			emit(d, argonv1.Severity_SEVERITY_ERROR, "disk-failed",
				"is no longer used: "+d.GetProblem()+"; its replicas are being rebuilt elsewhere")
		case !record.DiskHealthy(before) && record.DiskHealthy(d):
			emit(d, argonv1.Severity_SEVERITY_INFO, "disk-repaired", "has recovered")
		case before == nil && d.GetName() != "":
			emit(d, argonv1.Severity_SEVERITY_INFO, "disk-added", "was added")
		case bits.Len64(d.GetChecksumErrors()) > bits.Len64(before.GetChecksumErrors()): // one event per doubling
			emit(d, argonv1.Severity_SEVERITY_WARNING, "disk-checksum-errors",
				fmt.Sprintf("has returned wrong data (checksum errors: %d): replace it if the number keeps rising",
					d.GetChecksumErrors()))
		}
	}
	for _, d := range was.GetDisks() {
		switch n := unrecorded[d.GetName()]; {
		case record.Disk(is, record.DiskName(d)) != nil:
		case n > 0:
			emit(d, argonv1.Severity_SEVERITY_WARNING, "disk-removed",
				fmt.Sprintf("is no longer used, but still holds replicas that the catalog does not know (%d): "+
					"keep it if that data is needed", n))
		default:
			emit(d, argonv1.Severity_SEVERITY_INFO, "disk-removed", "is no longer used and can be pulled")
		}
	}
	return events
}

// planDiskChoice records which disk will hold a new replica. It does so before anything is created
// on that disk, so that the leader knows what to rebuild if the disk hangs.
//
// The replica may already exist, if it was created before the server had a second disk or before a
// catalog restore. In that case, the replica's current disk is recorded.
func (p *Pass) planDiskChoice(disks *placement.Disks, v *catalogv1.Volume, r *argonv1.Replica, exists bool) {
	var name string
	if exists {
		name = p.rc.storage.Disk(v.GetMeta().GetId(), r.GetId())
	} else {
		name = disks.Choose(v)
	}
	if name == "" {
		return // the leader places another replica elsewhere
	}
	p.plan.Add(replicaJob(v, r), reconcile.Job{Step: "choose disk", Run: func(ctx context.Context) error {
		return p.rc.updateReplica(ctx, v, r.GetId(), func(_ *catalogv1.Volume, r *argonv1.Replica) error {
			if !record.AwaitsDisk(r) {
				return reconcile.ErrStale
			}
			r.Disk = name
			return nil
		})
	}})
}

// deferRemoval removes a replica from the volume's record although the replica's disk is unusable.
// The replica's files are deleted when the disk recovers.
func (rc *Reconciler) deferRemoval(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica) error {
	volumeID, replicaID := v.GetMeta().GetId(), r.GetId()
	left := Leftover{volumeID, replicaID, record.DiskOf(r)}
	if err := rc.storage.MarkLeftover(left); err != nil {
		return fmt.Errorf("mark replica %d on a failed disk for deletion: %w", replicaID, err)
	}
	rc.mu.Lock()
	rc.replicas[volumeID] = slices.DeleteFunc(rc.replicas[volumeID], func(id uint32) bool { return id == replicaID })
	rc.disk.leftovers[left] = true
	rc.mu.Unlock()
	return rc.removeFromRecord(ctx, v, replicaID)
}

func (rc *Reconciler) removeLeftover(l Leftover) error {
	if err := rc.storage.RemoveLeftover(l); err != nil {
		return fmt.Errorf("delete leftover replica %d on disk %s: %w", l.ReplicaID, l.Disk, err)
	}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	delete(rc.disk.leftovers, l)
	return nil
}
