package apiview

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// activity describes the operations in progress on a volume, one per line, with their progress and
// estimated remaining time.
func activity(st *catalog.State, v *catalogv1.Volume) []string {
	if v.GetRemoving() {
		return nil
	}
	status := st.VolumeStatus.Get(v.GetMeta().GetId())
	var lines []string
	addLine := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	for _, r := range v.GetReplicas() {
		if line := imageFetchProgress(st, v, r); line != "" {
			lines = append(lines, line)
		}
	}
	for _, c := range status.GetResyncs() {
		what := ""
		if c.GetSnapshot() != "" {
			what = "snapshot " + c.GetSnapshot() + ", "
		}
		addLine("copying to %s: %s%s", replicaName(st, v, c.GetReplicaId()), what,
			progress(c.GetDoneBytes(), c.GetTotalBytes(), c.GetStarted(), status.GetUpdated()))
	}
	if to := v.GetRollbackTo(); to != 0 {
		addLine("rolling back to snapshot %s: %s", record.Snapshot(v, to).GetName(),
			progress(status.GetRollbackDoneBytes(), status.GetRollbackTotalBytes(), nil, nil))
	}
	if m := v.GetMove(); m.GetAttempt() != 0 {
		addLine("moving to store %s: %s", m.GetStore(), progress(status.GetMovedBytes(), v.GetSizeBytes(), nil, nil))
	} else if m != nil {
		addLine("moving to store %s: %s", m.GetStore(), cmp.Or(driver.ImageProblem(v), m.GetProblem(), "preparing the target"))
	}
	if r := v.GetRestore(); r != nil {
		addLine("restoring backup %s: %s", r.GetBackupId(), progress(r.GetDoneBytes(), r.GetBlob().GetDataBytes(), nil, nil))
		if r.GetProblem() != "" {
			addLine("the restore is retrying: %s", r.GetProblem())
		}
	}
	if record.Growing(v) {
		addLine("growing to %s", humanize.IBytes(v.GetDesiredSizeBytes()))
	}
	if record.ScrubPending(v) {
		switch name := status.GetScrubbedSnapshot(); {
		case name != "":
			addLine("scrub: snapshot %s, %s", name, progress(status.GetScrubbedBytes(), snapshotSize(v, name), nil, nil))
		case status.GetScrubbedBytes() > 0:
			addLine("scrub: %s", progress(status.GetScrubbedBytes(), v.GetSizeBytes(), nil, nil))
		default:
			addLine("scrub: starting")
		}
	}
	for _, s := range v.GetSnapshots() {
		if !record.Taken(s) {
			addLine("snapshot %s: being taken", s.GetName())
		}
		if clones := lineage.Clones(st, v.GetMeta().GetId(), s.GetId()); s.GetRemoving() && len(clones) > 0 {
			addLine("snapshot %s: removed once %s flattened", s.GetName(), lineage.DescribeClones(clones))
		}
	}
	return append(lines, flattening(st, v)...)
}

// imageFetchProgress describes the progress of an image download that a new replica is waiting for.
// The replica's server must fetch the image before it can create the replica. The result is "" if
// the replica is not waiting for an image.
func imageFetchProgress(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) string {
	i := st.Images.Get(v.GetBase().GetImageId())
	if i == nil || r.GetState() != creating {
		return ""
	}
	for _, c := range i.GetCopies() {
		if c.GetServerId() != r.GetServerId() || c.GetReady() {
			continue
		}
		what, done := "being copied to", c.GetCopiedBytes()
		if c.GetCheckedBytes() > 0 {
			what, done = "being verified on", c.GetCheckedBytes()
		}
		how := "starting"
		if done > 0 {
			how = progress(done, i.GetSizeBytes(), nil, nil)
		}
		return fmt.Sprintf("image %s is %s %s: %s", i.GetMeta().GetName(), what, resource.ServerName(st, r.GetServerId()), how)
	}
	return ""
}

func snapshotSize(v *catalogv1.Volume, name string) uint64 {
	for _, s := range v.GetSnapshots() {
		if s.GetName() == name {
			return s.GetSizeBytes()
		}
	}
	return v.GetSizeBytes()
}

// flattening describes the replicas that still read from the base of a volume that is being
// flattened.
func flattening(st *catalog.State, v *catalogv1.Volume) []string {
	if !v.GetBase().GetFlattening() {
		return nil
	}
	if record.External(v) {
		return []string{"flattening: " + cmp.Or(driver.ImageProblem(v), "Ceph is copying data from "+baseName(st, v.GetBase()))}
	}
	var lines []string
	for _, r := range v.GetReplicas() {
		if !r.GetBased() {
			continue
		}
		line := fmt.Sprintf("flattening: %s is copying data from %s", replicaName(st, v, r.GetId()), baseName(st, v.GetBase()))
		if !placement.Alive(st, r.GetServerId()) {
			line += ", waiting for its server to return"
		} else if u := placement.ReplicaUsage(st, v, r); u != nil {
			line += ", " + progress(u.GetFlattenedBytes(), v.GetSizeBytes(), nil, nil)
		}
		lines = append(lines, line)
	}
	if problem := FlattenProblem(st, v); problem != "" {
		lines = append(lines, problem)
	}
	return lines
}

// FlattenProblem reports why the flattening of a volume may never finish without the user's help, or returns "".
// The replicas keep trying, because the base may still be repaired.
func FlattenProblem(st *catalog.State, v *catalogv1.Volume) string {
	stopped := slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return placement.ReplicaUsage(st, v, r).GetBaseDamaged()
	})
	if !v.GetBase().GetFlattening() || !stopped || v.GetRemoving() || len(record.DamagedRanges(v)) == 0 {
		return ""
	}
	return "flattening stops at damaged data: " + driver.DamageAdvice(v).GetText()
}

// MoveProblem is like FlattenProblem, for a move to another store. A move reads all of the volume's current content.
func MoveProblem(v *catalogv1.Volume) string {
	current := func(d *argonv1.DamagedRange) bool { return d.GetSnapshotId() == 0 }
	if v.GetMove() == nil || v.GetRemoving() || !slices.ContainsFunc(v.GetDamagedRanges(), current) {
		return ""
	}
	return "the move stops at damaged data: " + driver.DamageAdvice(v).GetText()
}

func replicaName(st *catalog.State, v *catalogv1.Volume, id uint32) string {
	if r := record.Replica(v, id); r != nil {
		return "server " + resource.ServerName(st, r.GetServerId())
	}
	return fmt.Sprintf("replica %d", id)
}

// baseName returns the user-facing name of a base, or "" if there is none.
func baseName(st *catalog.State, b *argonv1.Base) string {
	switch {
	case b.GetImageId() != "":
		if i := st.Images.Get(b.GetImageId()); i != nil {
			return "image " + i.GetMeta().GetName()
		}
		return "image " + b.GetImageId()
	case b.GetVolumeId() != "":
		parent := st.Volumes.Get(b.GetVolumeId())
		if s := record.Snapshot(parent, b.GetSnapshotId()); s != nil {
			return "snapshot " + parent.GetMeta().GetName() + "/" + s.GetName()
		}
		return "a deleted snapshot"
	}
	return ""
}

// progress formats the progress of an operation. If the start time and the current time are given,
// it adds the remaining time at the current rate.
func progress(done, total uint64, started, now *timestamppb.Timestamp) string {
	if total == 0 {
		return "starting"
	}
	done = min(done, total)
	line := fmt.Sprintf("%s of %s (%d %%)", humanize.IBytes(done), humanize.IBytes(total), uint64(float64(done)/float64(total)*100))
	if started == nil || now == nil || done == 0 || done == total {
		return line
	}
	elapsed := now.AsTime().Sub(started.AsTime())
	if elapsed < time.Second {
		return line
	}
	left := time.Duration(float64(elapsed) * float64(total-done) / float64(done))
	return line + ", about " + formatDuration(left) + " left"
}

// formatDuration formats a duration using its two largest units.
func formatDuration(d time.Duration) string {
	s := int(d.Round(time.Second).Seconds())
	switch {
	case s < 60:
		return fmt.Sprintf("%ds", s)
	case s < 3600:
		return fmt.Sprintf("%dm%ds", s/60, s%60)
	}
	return fmt.Sprintf("%dh%dm", s/3600, s/60%60)
}
