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
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// This file records this server's disk usage in the catalog and emits events when a disk fills up.

const (
	// measureInterval is how often disk usage is measured. maxReportDelay is how long a small
	// change may go unreported.
	measureInterval = 5 * time.Second
	maxReportDelay  = 10 * time.Minute
	// workloadReportInterval is the minimum time between reports caused by workload CPU usage,
	// which changes constantly.
	workloadReportInterval = time.Minute
)

func (p *Pass) planUsage() {
	rc := p.rc
	if p.plan.Now.Sub(rc.disk.measured) < measureInterval {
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
	before := rc.View.State()
	u, err := rc.space.Measure()
	if err != nil {
		return fmt.Errorf("measure disk usage: %w", err)
	}
	for _, r := range u.GetReplicas() {
		r.Orphaned = !before.Volumes.Has(r.GetVolumeId())
	}
	now := rc.Now()
	u.ServerId, u.Measured = rc.ServerID, timestamppb.New(now)
	u.FreeBytes, u.TotalBytes = record.Space(server, u.GetDisks())
	for _, e := range rc.updateFill(server, u) {
		rc.Emit(ctx, e)
	}
	tooSoon := now.Sub(known.GetMeasured().AsTime()).Abs() < record.ReportPause(rc.View.State().Servers.Len())
	if tooSoon || !shouldReport(known, u) {
		return nil
	}
	if err := rc.Store.PutUsage(ctx, u); err != nil {
		return fmt.Errorf("save disk usage in the catalog: %w", err)
	}
	return nil
}

// updateFill stores a measurement and returns the events for disks whose fill level changed.
func (rc *Reconciler) updateFill(server *argonv1.Server, u *argonv1.Usage) (events []*argonv1.Event) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	before := rc.disk.fill
	rc.disk.usage, rc.disk.fill = u, map[string]fill{}
	for _, d := range u.GetDisks() {
		name, one := d.GetName(), &argonv1.Usage{
			FreeBytes: d.GetFreeBytes(), TotalBytes: d.GetTotalBytes(), ReserveBytes: u.GetReserveBytes(),
		}
		rc.disk.fill[name] = fillOf(one, placement.Reserve(d.GetTotalBytes()), before[name])
		if e := fillEvent(server, name, before[name], rc.disk.fill[name], humanize.IBytes(d.GetFreeBytes())); e != nil {
			events = append(events, e)
		}
	}
	return events
}

// shouldReport reports whether new usage should be written to the catalog. A change of more than
// 0.5% is reported immediately, and any other change within maxReportDelay.
func shouldReport(known, now *argonv1.Usage) bool {
	if known == nil || len(known.GetReplicas()) != len(now.GetReplicas()) ||
		!slices.EqualFunc(known.GetShares(), now.GetShares(), similarShareUsage) {
		return true
	}
	// The clock may have been set back between the measurements.
	if now.GetMeasured().AsTime().Sub(known.GetMeasured().AsTime()).Abs() >= maxReportDelay {
		same := proto.CloneOf(now)
		same.Measured = known.GetMeasured()
		return !proto.Equal(known, same)
	}
	if now.GetMeasured().AsTime().Sub(known.GetMeasured().AsTime()) >= workloadReportInterval &&
		cpuUsageChanged(known.GetWorkloads(), now.GetWorkloads()) {
		return true
	}
	for i, r := range now.GetReplicas() {
		k := known.GetReplicas()[i]
		if k.GetVolumeId() != r.GetVolumeId() || k.GetReplicaId() != r.GetReplicaId() || k.GetOrphaned() != r.GetOrphaned() ||
			differsNotably(k.GetUsedBytes(), r.GetUsedBytes()) || differsNotably(k.GetSnapshotBytes(), r.GetSnapshotBytes()) ||
			differsNotably(k.GetFlattenedBytes(), r.GetFlattenedBytes()) || k.GetBaseDamaged() != r.GetBaseDamaged() {
			return true
		}
	}
	for _, d := range now.GetDisks() { // Compare each disk too, because the totals omit retired disks.
		if differsNotably(record.DiskUsage(known, d.GetName()).GetFreeBytes(), d.GetFreeBytes()) {
			return true
		}
	}
	return differsNotably(known.GetImagesBytes(), now.GetImagesBytes()) || differsNotably(known.GetFreeBytes(), now.GetFreeBytes()) ||
		known.GetTotalBytes() != now.GetTotalBytes()
}

// similarShareUsage reports whether two measurements are of the same share and differ too little to
// be reported at once.
func similarShareUsage(a, b *argonv1.ShareUsage) bool {
	return a.GetName() == b.GetName() && a.GetTotalBytes() == b.GetTotalBytes() && !differsNotably(a.GetUsedBytes(), b.GetUsedBytes())
}

// cpuUsageChanged reports whether any workload is new or has significantly changed its CPU usage. A
// change is significant if it exceeds both half a CPU and a quarter of the previous value. Other
// workload metrics never trigger a usage report, and are sent with the next report.
func cpuUsageChanged(known, now []*argonv1.WorkloadUsage) bool {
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

func differsNotably(a, b uint64) bool { return max(a, b)-min(a, b) > max(a, b)/200 }

// fill is a disk's fill level, as reported in events.
type fill uint8

const (
	fillUnknown fill = iota
	fillOK
	fillLow
	fillFull
)

// fillOf returns the fill level for a disk usage measurement. The "keep" argument is the amount of
// space that the scheduler leaves free when it places replicas.
func fillOf(u *argonv1.Usage, keep uint64, before fill) fill {
	free := u.GetFreeBytes()
	// Apply hysteresis, so that a disk near the threshold does not emit a stream of events.
	if before == fillLow || before == fillFull {
		keep += keep / 10
	}
	switch {
	case u.GetTotalBytes() == 0:
		return before
	case free <= 2*u.GetReserveBytes():
		return fillFull
	case free < keep:
		return fillLow
	}
	return fillOK
}

// fillEvent returns the event for a change of fill level, or nil if none is needed.
func fillEvent(s *argonv1.Server, disk string, before, now fill, free string) *argonv1.Event {
	const advice = "remove snapshots or volumes, or add disk space"
	switch {
	case now == before || now == fillOK && before == fillUnknown:
	case now == fillFull:
		return record.ServerEvent(s, argonv1.Severity_SEVERITY_ERROR, "disk-full",
			fmt.Sprintf("disk %s is almost full (%s free) and writes will block soon; %s", disk, free, advice))
	case now == fillLow && before != fillFull:
		return record.ServerEvent(s, argonv1.Severity_SEVERITY_WARNING, "disk-low",
			fmt.Sprintf("disk %s has %s free, less than its reserve, and gets no new replicas; %s", disk, free, advice))
	case now == fillOK:
		return record.ServerEvent(s, argonv1.Severity_SEVERITY_INFO, "disk-space-recovered",
			fmt.Sprintf("disk %s has %s free again", disk, free))
	}
	return nil
}
