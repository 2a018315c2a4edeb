package tenancy

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image/seed"
)

// This file limits the catalog space of callers who are not cluster admins.

const (
	// recordOverhead is the estimated size of a record's metadata, assignment and status.
	recordOverhead = 1 << 10
	// maxRecordBytes leaves space for several records in one etcd request of 1.5 MiB.
	maxRecordBytes = 256 << 10
	// maxVersionedBytes replaces maxRecordBytes for the records that hold their earlier versions.
	maxVersionedBytes = 1280 << 10
	// stateChangeBytes is enough for a request to stop, move or remove an object.
	stateChangeBytes = 512
)

// CheckRecordSize returns an error if a write enlarges a record beyond the limit of its kind. A record that
// is already too large can still change its state.
func CheckRecordSize(w catalog.Write) error {
	limit := maxRecordBytes
	if w.Kind == catalog.KindApp || w.Kind == catalog.KindSecret {
		limit = maxVersionedBytes
	}
	if size := proto.Size(w.New); size > limit && size > proto.Size(w.Old)+stateChangeBytes {
		return fmt.Errorf("the definition would take %d KiB (limit %d KiB)", size>>10, limit>>10)
	}
	return nil
}

// DefinitionBytes estimates the catalog space of the selected project, including the records that the
// controller has yet to create for it. The estimate does not depend on the status of any object.
func DefinitionBytes(st *catalog.State) uint64 {
	return cloudInitBytes(st) +
		sumRecords(&st.Machines, machineBytes) +
		sumRecords(&st.Apps, func(app *catalogv1.App) int { return appBytes(st, app) }) +
		sumRecords(&st.Volumes, volumeBytes) +
		sumRecords(&st.Checkpoints, func(c *catalogv1.Checkpoint) int { return recordBytes(c, c.GetMachine()) }) +
		sumRecords(&st.Images, imageBytes) +
		sumRecords(&st.Secrets, func(s *catalogv1.Secret) int { return recordOverhead + proto.Size(s) }) +
		sumRecords(&st.Networks, func(n *catalogv1.Network) int { return recordBytes(n, n.GetSpec()) }) +
		sumRecords(&st.FloatingIPs, func(a *catalogv1.FloatingIP) int { return recordBytes(a, a.GetSpec()) }) +
		sumRecords(&st.Routes, func(r *catalogv1.Route) int { return recordBytes(r, r.GetSpec()) }) +
		ruleBytes(st)
}

func sumRecords[R any](records *catalog.Records[R], size func(R) int) (total uint64) {
	for r := range records.InProject() {
		total += uint64(size(r))
	}
	return total
}

func recordBytes(r record.Named, definition proto.Message) int {
	return recordOverhead + labelBytes(r.GetMeta().GetLabels()) + proto.Size(definition)
}

func labelBytes(labels map[string]string) (total int) {
	for k, v := range labels {
		total += len(k) + len(v)
	}
	return total
}

// machineBytes includes the copies of the machine in its scheduled checkpoints.
func machineBytes(m *catalogv1.Machine) int {
	if m.GetInstanceOf() != nil {
		return 0 // See appBytes.
	}
	copies := 1
	if m.GetSpec().GetCheckpointInterval().AsDuration() > 0 {
		copies += int(m.GetSpec().GetCheckpointsKept())
	}
	return copies * recordBytes(m, m.GetSpec())
}

// appBytes includes the app's instances. Each instance has a copy of the template and may have volumes.
func appBytes(st *catalog.State, app *catalogv1.App) int {
	size := recordBytes(app, app.GetSpec())
	for _, r := range app.GetHistory() { // A rollback can restore an earlier template.
		size = max(size, recordBytes(app, r.GetSpec()))
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) { // A blocked update can outlast the history.
		if m.GetInstanceOf().GetRevision() != app.GetRevision() {
			size = max(size, recordBytes(m, m.GetSpec().GetContainer()))
		}
	}
	instances, _ := instanceCounts(st, app.GetSpec())
	volumes := len(app.GetSpec().GetVolumes()) * recordBytes(app, nil) // A volume may inherit the app's labels.
	return (1+len(app.GetHistory()))*size + int(instances)*(size+volumes)
}

func volumeBytes(v *catalogv1.Volume) int {
	const snapshotOverhead = 256
	size := recordBytes(v, v.GetStorage())
	for _, s := range v.GetSnapshots() {
		if s.GetTemporaryFor() == nil { // A project at its limit can still export its data.
			size += snapshotOverhead + labelBytes(s.GetLabels())
		}
	}
	return size
}

func imageBytes(i *catalogv1.Image) int {
	return recordBytes(i, &catalogv1.Image{Source: i.GetSource(), Tags: i.GetTags(), Config: i.GetConfig()})
}

// cloudInitBytes counts each distinct cloud-init document with its maximum size, because a record holds
// only the document's checksum.
func cloudInitBytes(st *catalog.State) uint64 {
	ids := map[string]bool{}
	for m := range st.Machines.InProject() {
		ids[m.GetSpec().GetCloudInit().GetContentId()] = true
	}
	for c := range st.Checkpoints.InProject() {
		ids[c.GetMachine().GetSpec().GetCloudInit().GetContentId()] = true
	}
	delete(ids, "")
	return uint64(len(ids)) * seed.MaxBytes
}
