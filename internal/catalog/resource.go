package catalog

import (
	"cmp"
	"fmt"
	"iter"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// This file gives access to records whose kind is known only at run time, and reserves the specs of the kinds in
// schema.Kinds for the write path in resource/standard (docs/decisions/0116).

// NewRecord returns a record of a kind in schema.Kinds, with a new ID and an empty spec. See NewMeta.
func (st *State) NewRecord(kind, name string) schema.Object {
	r := kindOf(Ref{Kind: kind}).empty().(schema.Object)
	return schema.Fill(r, &argonv1.Meta{Id: NewID(), Name: name, Project: scopeOf(kind, st.project)}, schema.Spec(r))
}

// Lookup returns a record of a kind in NamedKinds by its name, or nil. See Named.
func (st *State) Lookup(kind, name string) schema.Object {
	return st.ByID(kind, st.IDOfName(kind, st.project, name))
}

// ByID returns a record of a kind in NamedKinds, or nil.
func (st *State) ByID(kind, id string) schema.Object {
	r, _ := kindOf(Ref{Kind: kind}).record(st, id).(schema.Object)
	return r
}

// From is like NamedFrom, for a kind in NamedKinds.
func (st *State) From(kind, name string) iter.Seq[schema.Object] {
	prefix := toName(scopeOf(kind, st.project), "")
	return scan(kindOf(Ref{Kind: kind}).index(st), prefix, name)
}

// Referrers yields the kind and the record of each resource whose spec refers to the named one.
func (st *State) Referrers(kind, name string) iter.Seq2[string, schema.Object] {
	prefix := linkKey(toReferenced(kind, st.project, name), "")
	return func(yield func(string, schema.Object) bool) {
		for _, k := range stateKinds {
			for r := range scan(k.index(st), prefix, "") {
				if !yield(k.name(), r) {
					return
				}
			}
		}
	}
}

// scan yields the records whose index keys have a prefix, starting at prefix+from.
func scan(index *tree, prefix, from string) iter.Seq[schema.Object] {
	return func(yield func(schema.Object) bool) {
		index.Ascend(prefix+from, func(key string, v any) bool {
			return strings.HasPrefix(key, prefix) && yield(v.(schema.Object))
		})
	}
}

func toReferenced(kind, project, name string) string {
	return "reference/" + kind + "/" + scopeOf(kind, project) + "/" + name
}

// appendReferenceLinks adds the index keys of the references that the schema declares.
func appendReferenceLinks(links []string, r Record) []string {
	for _, ref := range schema.References(r) {
		links = append(links, toReferenced(ref.Kind, r.(schema.Object).GetMeta().GetProject(), ref.Name))
	}
	return links
}

// CreateUnchecked is like Create, but accepts any spec. Only the write path may call it.
func (x *Txn) CreateUnchecked(r Record) *Txn { return x.add(r, creating) }

// PutUnchecked is like Put, but accepts any spec. Only the write path may call it.
func (x *Txn) PutUnchecked(r Record) *Txn { return x.add(r, putting) }

// TxnOn starts a transaction that is planned from st. Its Put and Touch accept resources whose specs are as in st.
func (s *Store) TxnOn(st *State) *Txn { return &Txn{store: s, base: st} }

// checkSpec fails the transaction if writing r might change a spec that only the write path may change.
func (x *Txn) checkSpec(r Record) *Txn {
	k := kindOfRecord(r)
	if k == nil || schema.Kind(k.name()) == nil {
		return x
	}
	if x.base != nil {
		if old := k.find(x.base, r); old.ProtoReflect().IsValid() && proto.Equal(schema.Spec(old), schema.Spec(r)) {
			return x
		}
	}
	x.err = cmp.Or(x.err, fmt.Errorf("catalog: only the write path may write the spec of a %s", k.name()))
	return x
}
