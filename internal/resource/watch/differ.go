package watch

import (
	"hash/maphash"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// differ computes the objects that one client lacks. It performs no I/O.
//
// The views of a changed record and of its dependents are rebuilt at once. Any other effect, such as
// on a project's usage, is found by a rate-limited scan of the kind.
type differ struct {
	now   func() time.Time
	seed  maphash.Seed
	last  *viewer
	kinds map[string]*sentKind
}

// sentKind tracks the objects of one kind that the client has.
type sentKind struct {
	digests  map[string]uint64
	stale    bool
	nextScan time.Time
}

func newDiffer(now func() time.Time) *differ {
	return &differ{now: now, seed: maphash.MakeSeed(), kinds: map[string]*sentKind{}}
}

// diff returns the objects that have changed and disappeared since the previous call.
func (d *differ) diff(v *viewer, changes catalog.Changes) *response {
	// A2: a change of rights takes effect without waiting for a scan.
	everything := changes.All || d.last == nil || !v.rights.Includes(d.last.rights) || !d.last.rights.Includes(v.rights)
	dirty := dependents{}
	if !everything {
		for ref := range changes.Refs {
			dirty.add(d.last.st, ref)
			dirty.add(v.st, ref)
		}
	}
	res := &response{}
	for _, src := range v.sources() {
		if d.kinds[src.kind] == nil {
			d.kinds[src.kind] = &sentKind{digests: map[string]uint64{}}
		}
		sent := d.kinds[src.kind]
		sent.stale = sent.stale || needsScan(src, changes)
		if everything || sent.stale && !d.now().Before(sent.nextScan) {
			d.scan(res, sent, src)
			continue
		}
		for id := range dirty[src.kind] {
			d.update(res, sent, id, src.get(id))
		}
	}
	d.last = v
	return res
}

// needsScan reports whether the changes may affect views of src that dependents does not find.
func needsScan(src source, changes catalog.Changes) bool {
	for ref := range changes.Refs {
		if ref.Kind != catalog.KindTask && ref.Kind != catalog.KindCredential && !slices.Contains(src.indexed, ref.Kind) {
			return true
		}
	}
	return false
}

func (d *differ) scan(res *response, sent *sentKind, src source) {
	start, missing := d.now(), maps.Clone(sent.digests)
	for o := range src.all {
		delete(missing, o.GetId())
		d.update(res, sent, o.GetId(), o)
	}
	for id := range missing {
		d.update(res, sent, id, nil)
	}
	sent.stale, sent.nextScan = false, resource.NextScan(start, d.now())
}

// update adds an object to res unless the client already has it. A nil object is a removal.
func (d *differ) update(res *response, sent *sentKind, id string, o *object) {
	previous, known := sent.digests[id]
	if o == nil {
		if known { // A2: the IDs of hidden objects stay hidden.
			delete(sent.digests, id)
			res.RemovedIds = append(res.RemovedIds, id)
		}
		return
	}
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(o)
	if err != nil {
		return // Sending the object would end the stream for all other objects.
	}
	if digest := maphash.Bytes(d.seed, encoded); !known || digest != previous {
		sent.digests[id] = digest
		res.Objects = append(res.Objects, o)
	}
}

// dependents holds the IDs of the records whose views must be rebuilt, by kind.
type dependents map[string]map[string]bool

func (d dependents) mark(kind, id string) {
	if d[kind] == nil {
		d[kind] = map[string]bool{}
	}
	d[kind][id] = true
}

// add marks a changed record, and the records whose views include data from it.
func (d dependents) add(st *catalog.State, ref catalog.Ref) {
	d.mark(ref.Kind, ref.ID)
	switch ref.Kind {
	case catalog.KindMachine:
		m := st.Machines.Get(ref.ID)
		d.mark(catalog.KindApp, m.GetInstanceOf().GetAppId())
		for _, id := range m.GetSpec().GetVolumeIds() {
			d.mark(catalog.KindVolume, id)
		}
	case catalog.KindVolume:
		d.addVolume(st, ref.ID)
		d.addVolume(st, st.Volumes.Get(ref.ID).GetBase().GetVolumeId())
		for clone := range st.ClonesOfVolume(ref.ID) {
			d.addVolume(st, clone.GetMeta().GetId())
		}
	case catalog.KindVolumeStatus:
		d.addVolume(st, ref.ID)
	case catalog.KindUsage, catalog.KindLease:
		d.mark(catalog.KindServer, ref.ID)
		for m := range st.MachinesOn(ref.ID) {
			d.mark(catalog.KindMachine, m.GetMeta().GetId())
		}
		for v := range st.VolumesOn(ref.ID) {
			d.addVolume(st, v.GetMeta().GetId())
		}
	case catalog.KindProject:
		d.mark(catalog.KindProject, record.DefaultProject)
		for _, id := range st.Projects.Get(ref.ID).GetSpec().GetNetworkIds() {
			d.mark(catalog.KindNetwork, id)
		}
	}
}

func (d dependents) addVolume(st *catalog.State, id string) {
	d.mark(catalog.KindVolume, id)
	for m := range st.MachinesOf(id) {
		d.mark(catalog.KindMachine, m.GetMeta().GetId())
	}
}
