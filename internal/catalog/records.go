package catalog

import (
	"iter"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// Records is a snapshot of all records of one kind, ordered by ID and therefore by creation time.
// It indexes the records by their links (see links.go), so that queries need no scan.
//
// The Records of a shared State must not be modified; use State.Clone to get a mutable copy.
// Concurrent reads are safe. The zero value is empty and can be read.
type Records[T any] struct {
	_    noCopy
	byID tree
	// links is the secondary index (see linkKey for its keys). Its values are records rather than
	// IDs, because an extra lookup by ID would dominate the cost of a controller pass.
	links   tree
	linksOf func(T) []string
	// project is the project in which names are resolved. It is empty for cluster-wide kinds.
	project string
}

// tree maps keys to records. It is not generic, because the B-tree's methods would then be compiled
// again for every kind in every package that uses a State. For the same reason, the unexported
// operations on Records are functions instead of methods.
type tree = btree.Map[string, any]

// Get returns the record with the given ID, or nil if there is none.
func (r *Records[T]) Get(id string) T {
	v, _ := r.byID.Get(id)
	record, _ := v.(T)
	return record
}

// Has reports whether a record with the given ID exists.
func (r *Records[T]) Has(id string) bool {
	_, ok := r.byID.Get(id)
	return ok
}

// Len returns the number of records.
func (r *Records[T]) Len() int { return r.byID.Len() }

// All yields each ID and its record.
func (r *Records[T]) All() iter.Seq2[string, T] {
	return func(yield func(string, T) bool) {
		r.byID.Scan(func(id string, v any) bool { return yield(id, v.(T)) })
	}
}

// Values yields each record.
func (r *Records[T]) Values() iter.Seq[T] {
	return func(yield func(T) bool) {
		r.byID.Scan(func(_ string, v any) bool { return yield(v.(T)) })
	}
}

// Linked yields each record that the secondary index lists under the given key. No record is
// yielded twice.
func (r *Records[T]) Linked(to string) iter.Seq[T] {
	from := linkKey(to, "")
	return func(yield func(T) bool) {
		r.links.Ascend(from, func(key string, v any) bool { return strings.HasPrefix(key, from) && yield(v.(T)) })
	}
}

// linkKey returns the key of one entry in the secondary index, Records.links. The key consists of a
// link (the string that queries look up) and a record ID. A link must not contain a zero byte.
func linkKey(to, id string) string { return to + "\x00" + id }

// Put adds a record or replaces the one with the same ID. Put and Delete must not be called during
// iteration.
func (r *Records[T]) Put(id string, v T) {
	old, replaced := r.byID.Set(id, v)
	if r.linksOf == nil {
		return
	}
	links := r.linksOf(v)
	if replaced && !slices.Equal(r.linksOf(old.(T)), links) {
		unlink(r, id, old.(T))
	}
	for _, to := range links {
		r.links.Set(linkKey(to, id), v)
	}
}

// Delete removes a record, if it exists.
func (r *Records[T]) Delete(id string) {
	if old, there := r.byID.Delete(id); there && r.linksOf != nil {
		unlink(r, id, old.(T))
	}
}

// relink rebuilds the link index.
func relink[T any](r *Records[T]) {
	r.links = tree{}
	for id, v := range r.All() {
		for _, to := range r.linksOf(v) {
			r.links.Set(linkKey(to, id), v)
		}
	}
}

func unlink[T any](r *Records[T], id string, old T) {
	for _, to := range r.linksOf(old) {
		r.links.Delete(linkKey(to, id))
	}
}

// noCopy makes go vet reject copying by assignment, because modifying such a copy would also modify
// the original.
type noCopy struct{}

func (*noCopy) Lock()   {}
func (*noCopy) Unlock() {}

// cloneRecords returns a copy-on-write copy of r. It must not write to r, because r may have concurrent
// readers. A B-tree's Copy method writes to its receiver, so cloneRecords calls Copy on a shallow copy of
// each tree.
func cloneRecords[T any](r *Records[T]) Records[T] {
	byID, links := r.byID, r.links
	return Records[T]{byID: *byID.Copy(), links: *links.Copy(), linksOf: r.linksOf}
}
