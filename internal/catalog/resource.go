package catalog

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file gives access to records whose kind is known only at run time, and reserves the specs of the kinds in
// schema.Kinds for the write path in resource/standard (docs/decisions/0116).

// NewRecord returns a record of a kind in schema.Kinds, with a new ID and an empty spec. See NewMeta.
func (st *State) NewRecord(kind, name string) schema.Object {
	r := schema.New(kind)
	if StoredAs(kind) == kind {
		r = kindOf(Ref{Kind: kind}).empty().(schema.Object)
	}
	return schema.Fill(r, &argonv1.Meta{Id: NewID(), Name: name, Project: scopeOf(kind, st.project)}, schema.Spec(r))
}

// Lookup returns a record of a kind in NamedKinds by its name, or nil. It finds the cluster's records, and the records
// that the selected project owns or may use.
func (st *State) Lookup(kind, name string) schema.Object {
	if r := st.ByID(kind, st.IDOfName(kind, st.project, name)); r != nil {
		return r
	}
	for _, r := range st.unindexed(kind) {
		if r.GetMeta().GetName() == name {
			return r
		}
	}
	return nil
}

// Resolve is like Lookup, but also accepts an ID.
func (st *State) Resolve(kind, nameOrID string) schema.Object {
	if r := st.ByID(kind, nameOrID); r != nil && (st.Owns(r) || st.Lookup(kind, r.GetMeta().GetName()) == r) {
		return r
	}
	return st.Lookup(kind, nameOrID)
}

// unindexed returns the records that the selected project can name although they are not in its index of names: the
// networks that are shared with it, and the default project before it has a stored record.
func (st *State) unindexed(kind string) (list []schema.Object) {
	switch {
	case kind == KindNetwork:
		for _, id := range st.ProjectByKey(st.project).GetSpec().GetNetworkIds() {
			if n := st.Networks.Get(id); n != nil {
				list = append(list, n)
			}
		}
	case kind == KindProject && Named(&st.Projects, record.DefaultProject) == nil:
		list = append(list, st.ProjectByKey(""))
	}
	return list
}

// Target returns the record to which a reference in the selected project refers, or nil.
func (st *State) Target(ref schema.Reference) schema.Object {
	if ref.ByID {
		return st.Resolve(ref.Kind, ref.Name)
	}
	return st.Lookup(StoredAs(ref.Kind), ref.Name)
}

// TargetName returns the name that users know for a stored reference. If the target is gone, it returns ref.Name.
func (st *State) TargetName(ref schema.Reference) string {
	if !ref.ByID {
		return ref.Name
	}
	if appID, instance, ok := record.ParsePendingInstance(ref.Name); ok && st.Owns(st.Apps.Get(appID)) {
		return instance
	}
	if target := st.Target(ref); target != nil {
		return target.GetMeta().GetName()
	}
	return ref.Name
}

// ByID returns a record of a kind in NamedKinds, or nil.
func (st *State) ByID(kind, id string) schema.Object {
	r, _ := kindOf(Ref{Kind: kind}).record(st, id).(schema.Object)
	return r
}

// From yields the records that Lookup finds, in name order, starting at the given name.
func (st *State) From(kind, name string) iter.Seq[schema.Object] {
	indexed := scan(kindOf(Ref{Kind: kind}).index(st), toName(scopeOf(kind, st.project), ""), name)
	all := slices.DeleteFunc(st.unindexed(kind), func(r schema.Object) bool { return r.GetMeta().GetName() < name })
	if len(all) == 0 {
		return indexed
	}
	all = slices.AppendSeq(all, indexed)
	slices.SortFunc(all, func(a, b schema.Object) int { return cmp.Compare(a.GetMeta().GetName(), b.GetMeta().GetName()) })
	return slices.Values(all)
}

// Referrers yields the kind and the record of each resource whose spec refers to the target.
func (st *State) Referrers(kind string, target *argonv1.Meta) iter.Seq2[string, schema.Object] {
	refs := []schema.Reference{{Kind: kind, Name: target.GetName()}, {Kind: kind, Name: target.GetId(), ByID: true}}
	return func(yield func(string, schema.Object) bool) {
		for _, ref := range refs {
			for _, k := range stateKinds {
				for r := range scan(k.index(st), linkKey(toReferenced(target.GetProject(), ref), ""), "") {
					if !yield(k.name(), r) {
						return
					}
				}
			}
		}
	}
}

// KnownAs returns the kind and the qualified name of the resource that users know for a record. For example, an
// instance is part of an app, and a file server is part of a share.
func (st *State) KnownAs(r schema.Object) (kind, name string) {
	switch r := r.(type) {
	case *catalogv1.Machine:
		if app := st.Apps.Get(r.GetInstanceOf().GetAppId()); app != nil {
			return st.KnownAs(app)
		}
	case *catalogv1.App:
		at := record.ServerMount(r.GetSpec().GetTemplate())
		if server := st.Servers.Get(at.GetServerId()); server != nil {
			return KindServer, server.GetMeta().GetName() + " at " + at.GetPath()
		}
		return record.AppNoun(r), record.QualifiedName(r)
	}
	return kindOfRecord(r).name(), record.QualifiedName(r)
}

// scan yields the records whose index keys have a prefix, starting at prefix+from.
func scan(index *tree, prefix, from string) iter.Seq[schema.Object] {
	return func(yield func(schema.Object) bool) {
		index.Ascend(prefix+from, func(key string, v any) bool {
			return strings.HasPrefix(key, prefix) && yield(v.(schema.Object))
		})
	}
}

func toReferenced(project string, ref schema.Reference) string {
	if ref.ByID {
		return "reference-id/" + ref.Name
	}
	return "reference/" + ref.Kind + "/" + scopeOf(ref.Kind, project) + "/" + ref.Name
}

// withReferences extends linksOf with an index key for each reference that the schema declares.
func withReferences[T Record](linksOf func(T) []string) func(T) []string {
	var none T
	referencesOf := sync.OnceValue(func() func(proto.Message) []schema.Reference { return schema.IndexedReferences(none) })
	return func(r T) []string {
		links := linksOf(r)
		for _, ref := range referencesOf()(r) {
			links = append(links, toReferenced(any(r).(schema.Object).GetMeta().GetProject(), ref))
		}
		return links
	}
}

// CreateUnchecked is like Create, but accepts any spec. Only the write path may call it.
func (x *Txn) CreateUnchecked(r Record) *Txn { return x.add(r, creating) }

// PutUnchecked is like PutMachine, but accepts any kind and any spec. Only the write path may call it.
func (x *Txn) PutUnchecked(r, was Record) *Txn { return kindOfRecord(r).replace(x, r, was) }

// TxnOn starts a transaction that is planned from st. Its Put and Touch accept resources whose specs are as in st.
func (s *Store) TxnOn(st *State) *Txn { return &Txn{store: s, base: st} }

// AllowRebinding lets Put change the IDs in the references of a spec. That is needed because a recreated instance and a
// restored volume get a new ID under their name.
func (x *Txn) AllowRebinding() *Txn {
	x.rebinds = true
	return x
}

// checkSpec fails the transaction if writing r might change a spec that only the write path may change.
func (x *Txn) checkSpec(r Record) *Txn {
	k := kindOfRecord(r)
	if !hasUserSpec(r) || x.base == nil && isWorkload(r) {
		return x
	}
	err := errSpecChanged(k.name())
	if x.base != nil {
		switch old := k.find(x.base, r).(schema.Object); {
		case old.GetMeta() != nil && (sameSpec(old, r) || x.rebinds && controllerMayWrite(old, r.(schema.Object))):
			return x
		case old.GetMeta().GetRevision() != r.(schema.Object).GetMeta().GetRevision():
			err = fmt.Errorf("%s: %w", k.name(), ErrConflict)
		}
	}
	x.err = cmp.Or(x.err, err)
	return x
}

func errSpecChanged(kind string) error {
	return fmt.Errorf("catalog: only the write path may write the spec of a %s", kind)
}

// hasUserSpec reports whether a record stores a spec that a user has written.
func hasUserSpec(r Record) bool {
	switch r := r.(type) {
	case *catalogv1.Machine:
		return r.GetInstanceOf() == nil
	case *catalogv1.Secret, *catalogv1.Volume, *catalogv1.Image, *catalogv1.Store:
		return schema.Spec(r).ProtoReflect().IsValid()
	}
	k := kindOfRecord(r)
	return k != nil && schema.Kind(k.name()) != nil
}

// isWorkload reports whether r is a machine or an app. Agents write these records without a State to compare with.
func isWorkload(r Record) bool { return machines.describes(r) || apps.describes(r) }

// controllerMayWrite reports whether a spec has only new IDs, or was planned by the write path, as a rollback is.
func controllerMayWrite(old, r schema.Object) bool {
	return r.GetMeta().GetGeneration() > old.GetMeta().GetGeneration() || sameSpec(withoutIDs(old), withoutIDs(r))
}

func sameSpec(a, b Record) bool { return proto.Equal(desiredSpec(a), desiredSpec(b)) }

// desiredSpec omits the disks that a machine lists only until its guest has released them.
func desiredSpec(r Record) proto.Message {
	m, _ := r.(*catalogv1.Machine)
	if len(m.GetRun().GetDetaching()) == 0 {
		return schema.Spec(r)
	}
	spec := proto.CloneOf(m.GetSpec())
	spec.VolumeIds = record.DesiredDisks(m)
	return spec
}

func withoutIDs(r Record) Record {
	r = proto.Clone(r)
	schema.RewriteReferences(r, func(ref schema.Reference) string {
		if ref.ByID {
			return ""
		}
		return ref.Name
	})
	return r
}
