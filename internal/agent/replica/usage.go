package replica

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// This file keeps it in the catalog what lies on this server's disk, and tells
// of a disk that becomes full.

const (
	// measureEvery is how often the disk is looked at, tellAtLeast how long a
	// small change may stay untold.
	measureEvery = 5 * time.Second
	tellAtLeast  = 10 * time.Minute
	// tellWork is how often it may be told how busy workloads are: that always changes.
	tellWork = time.Minute
)

func (p *Pass) planUsage() {
	rc := p.rc
	if p.plan.Now.Sub(rc.disk.measured) < measureEvery {
		return
	}
	known, server := p.plan.State.Usage.Get(rc.ServerID), p.plan.State.Servers.Get(rc.ServerID)
	p.plan.Add("usage", reconcile.Job{Step: "measure", Run: func(ctx context.Context) error {
		rc.mu.Lock()
		rc.disk.measured = rc.Now()
		rc.mu.Unlock()
		return rc.measure(ctx, known, server)
	}})
}

func (rc *Reconciler) measure(ctx context.Context, known *argonv1.Usage, server *argonv1.Server) error {
	u, err := rc.space.Measure()
	if err != nil {
		return fmt.Errorf("measure what is on the disk: %w", err)
	}
	now := rc.Now()
	u.ServerId, u.Measured = rc.ServerID, timestamppb.New(now)
	u.FreeBytes, u.TotalBytes = record.Space(server, u.GetDisks())
	for _, e := range rc.judge(server, u) {
		rc.Emit(ctx, e)
	}
	tooSoon := now.Sub(known.GetMeasured().AsTime()).Abs() < record.ReportPause(rc.View.State().Servers.Len())
	if tooSoon || !worthTelling(known, u) {
		return nil
	}
	if err := rc.Store.PutUsage(ctx, u); err != nil {
		return fmt.Errorf("record what is on the disk: %w", err)
	}
	return nil
}

// judge notes what was measured, and returns the events that go with it.
func (rc *Reconciler) judge(server *argonv1.Server, u *argonv1.Usage) (events []*argonv1.Event) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	before := rc.disk.fill
	rc.disk.usage, rc.disk.fill = u, map[string]fill{}
	for _, d := range u.GetDisks() {
		name, one := d.GetName(), &argonv1.Usage{FreeBytes: d.GetFreeBytes(), TotalBytes: d.GetTotalBytes(), ReserveBytes: u.GetReserveBytes()}
		rc.disk.fill[name] = fillOf(one, placement.Reserve(d.GetTotalBytes()), before[name])
		if e := fillEvent(server, name, before[name], rc.disk.fill[name], humanize.IBytes(d.GetFreeBytes())); e != nil {
			events = append(events, e)
		}
	}
	return events
}

// worthTelling: a change of half a hundredth at once, any within tellAtLeast.
func worthTelling(known, now *argonv1.Usage) bool {
	if known == nil || len(known.GetReplicas()) != len(now.GetReplicas()) {
		return true
	}
	// The clock may have been set back in between.
	if now.GetMeasured().AsTime().Sub(known.GetMeasured().AsTime()).Abs() >= tellAtLeast {
		same := proto.CloneOf(now)
		same.Measured = known.GetMeasured()
		return !proto.Equal(known, same)
	}
	if now.GetMeasured().AsTime().Sub(known.GetMeasured().AsTime()) >= tellWork && busier(known.GetWorkloads(), now.GetWorkloads()) {
		return true
	}
	for i, r := range now.GetReplicas() {
		k := known.GetReplicas()[i]
		if k.GetVolumeId() != r.GetVolumeId() || k.GetReplicaId() != r.GetReplicaId() ||
			far(k.GetUsedBytes(), r.GetUsedBytes()) || far(k.GetSnapshotBytes(), r.GetSnapshotBytes()) ||
			far(k.GetFlattenedBytes(), r.GetFlattenedBytes()) {
			return true
		}
	}
	for _, d := range now.GetDisks() { // one that is given up is not in the sum
		if far(record.DiskUsage(known, d.GetName()).GetFreeBytes(), d.GetFreeBytes()) {
			return true
		}
	}
	return far(known.GetImagesBytes(), now.GetImagesBytes()) || far(known.GetFreeBytes(), now.GetFreeBytes()) ||
		known.GetTotalBytes() != now.GetTotalBytes()
}

// busier reports whether workloads keep processors busy in another way than is known: by half of one,
// and a quarter of what it was; or whether one is not known at all. What else they use is never a
// reason to tell: it goes with the rest.
func busier(known, now []*argonv1.WorkloadUsage) bool {
	was := map[string]uint32{}
	for _, w := range known {
		was[w.GetMachineId()] = w.GetCpuPercent()
	}
	return slices.ContainsFunc(now, func(w *argonv1.WorkloadUsage) bool {
		a, told := was[w.GetMachineId()]
		b := w.GetCpuPercent()
		return !told || max(a, b)-min(a, b) > max(50, a/4)
	})
}

func far(a, b uint64) bool { return max(a, b)-min(a, b) > max(a, b)/200 }

// fill is how full this server's disk is, in the words of its events.
type fill uint8

const (
	fillUnknown fill = iota
	roomy
	low
	full
)

// fillOf judges what was measured. keep is what placement keeps free.
func fillOf(u *argonv1.Usage, keep uint64, before fill) fill {
	free := u.GetFreeBytes()
	// It takes a little more room to call it roomy again, so that a disk at the
	// border makes no stream of events.
	if before == low || before == full {
		keep += keep / 10
	}
	switch {
	case u.GetTotalBytes() == 0:
		return before
	case free <= 2*u.GetReserveBytes():
		return full
	case free < keep:
		return low
	}
	return roomy
}

// fillEvent tells of a change; nil if there is nothing to tell.
func fillEvent(s *argonv1.Server, disk string, before, now fill, free string) *argonv1.Event {
	e := &argonv1.Event{Kind: "server", SubjectId: s.GetMeta().GetId(), SubjectName: s.GetMeta().GetName()}
	switch {
	case now == before || now == roomy && before == fillUnknown:
		return nil
	case now == full:
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_ERROR, "disk-full"
		e.Message = fmt.Sprintf("its disk %s is full but for %s: writers are about to wait; remove snapshots or volumes, or add disk", disk, free)
	case now == low && before != full:
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_WARNING, "disk-low"
		e.Message = fmt.Sprintf("its disk %s has %s free, less than its reserve: it gets no new replicas; remove snapshots or volumes, or add disk", disk, free)
	case now == roomy:
		e.Severity, e.Reason = argonv1.Severity_SEVERITY_INFO, "disk-roomy"
		e.Message = fmt.Sprintf("its disk %s has %s free again", disk, free)
	default:
		return nil
	}
	return e
}
