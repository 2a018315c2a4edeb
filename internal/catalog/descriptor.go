package catalog

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// This file defines the descriptor of a record kind. The descriptors themselves are in kinds.go.

// descriptor describes how the records of one kind are stored, indexed and distributed.
type descriptor[T Record] struct {
	kind string
	// prefix is the key prefix of the records. The ID follows it.
	prefix    string
	newRecord func() T
	id        func(T) string
	// nameOf is nil for kinds without names.
	nameOf func(T) string
	// prepare fills in the defaults of a new record.
	prepare func(T)
	// The "parts" function allocates the submessages that must be present in every record of this
	// kind. It may be nil.
	parts    func(T)
	revision func(T) int64
	// created returns a record's creation revision, or 0 for kinds that do not store it.
	created func(T) int64
	// setRevisions sets the modification and creation revisions, if the kind has them.
	setRevisions func(r T, changed, created int64)
	// cloudInit returns a record's cloud-init configuration, whose large fields are stored under a
	// separate key. It is nil for kinds that have no such configuration.
	cloudInit func(T) *argonv1.CloudInit
	claims    claims[T]
	// The "records" function returns the records of this kind in a State. The linksOf function
	// returns a record's links, which are its secondary index keys.
	records func(*State) *Records[T]
	linksOf func(T) []string
	// indexKeys adds the record's references to linksOf. They never decide which servers receive the record.
	indexKeys func(T) []string

	// transactional is set if records can be written in a Txn.
	transactional bool
	// leaf is set if a record of this kind can always be sent to a server alone, without any
	// related records.
	leaf bool
	// isGlobal reports whether a record is sent to every server, even to servers that hold only
	// part of the catalog. globalIDs lists such records without a scan. Either function may be nil.
	isGlobal  func(st *State, id string, r T) bool
	globalIDs func(*State) iter.Seq[string]
	privacy   privacy[T]
	// placeholder returns the substitute for a damaged record. It may be nil.
	placeholder func(*argonv1.Meta) T
}

// privacy describes the private fields of a record kind, which are those that may hold credentials.
// It is the zero value for a kind that has none.
type privacy[T Record] struct {
	// hidden reports whether a record's private fields (those that may hold credentials) must be
	// withheld from a server. If hidden is nil, a server can read every record that it receives in
	// full.
	hidden func(st *State, serverID string, r T) bool
	// redact clears the private fields.
	redact func(T)
	// The "disable" function marks a workload as stopped if the workload cannot run without its
	// private fields. It is called just before the "redact" function when a redacted copy of the
	// catalog is made. It may be nil.
	disable func(T)
}

// global declares that the matching records are sent to every server, including those that hold
// only part of the catalog.
func (t descriptor[T]) global(match func(*State, string, T) bool, ids func(*State) iter.Seq[string]) descriptor[T] {
	t.isGlobal, t.globalIDs = match, ids
	return t
}

func (t descriptor[T]) private(p privacy[T]) descriptor[T] {
	t.privacy = p
	return t
}

func (t descriptor[T]) asLeaf() descriptor[T] {
	t.leaf = true
	return t
}

func (t descriptor[T]) withPlaceholder(placeholder func(*argonv1.Meta) T) descriptor[T] {
	t.placeholder = placeholder
	return t
}

// in declares which field of State holds the records, and which function returns a record's index
// keys.
func (t descriptor[T]) in(records func(*State) *Records[T], linksOf func(T) []string) descriptor[T] {
	t.records = records
	if linksOf != nil {
		t.linksOf, t.indexKeys = linksOf, withReferences(linksOf)
	}
	return t
}

// withParts declares a function that allocates the submessages that every record has.
func (t descriptor[T]) withParts(parts func(T)) descriptor[T] {
	prepare := t.prepare
	t.parts, t.prepare = parts, func(r T) { parts(r); prepare(r) }
	return t
}

// withCloudInit declares a function that returns a record's cloud-init data.
func (t descriptor[T]) withCloudInit(firstBoot func(T) *argonv1.CloudInit) descriptor[T] {
	t.cloudInit = firstBoot
	return t
}

// named returns the descriptor of a kind whose records have a Meta.
func named[T schema.Object](kind string) descriptor[T] {
	var none T
	return descriptor[T]{
		kind:          kind,
		transactional: true,
		prefix:        statePrefix + kind + "/",
		newRecord:     func() T { return none.ProtoReflect().Type().New().Interface().(T) },
		id:            func(r T) string { return r.GetMeta().GetId() },
		nameOf:        func(r T) string { return r.GetMeta().GetName() },
		prepare: func(r T) {
			m := cmp.Or(r.GetMeta(), &argonv1.Meta{}) // A record without a Meta is rejected for its empty name.
			if m.Id == "" {
				m.Id = NewID()
			}
			if m.Created == nil {
				m.Created = timestamppb.Now()
			}
		},
		revision: func(r T) int64 { return r.GetMeta().GetRevision() },
		created:  func(r T) int64 { return r.GetMeta().GetCreatedRevision() },
		setRevisions: func(r T, changed, created int64) {
			if m := r.GetMeta(); m != nil {
				m.Revision, m.CreatedRevision = changed, created
			}
		},
	}
}

// kind is the type-independent interface of a descriptor, used by State and Txn.
type kind interface {
	name() string
	properties() properties
	// empty returns a new record, and index returns the secondary index of the records in a state.
	empty() Record
	index(st *State) *tree
	// all yields the records of all projects.
	all(st *State) iter.Seq[Record]
	// describes reports whether r is of this kind. The other methods that take a record require it
	// to be of this kind.
	describes(r Record) bool
	// find returns the record in st that has the same ID as r. If there is none, it returns a nil
	// pointer of r's type.
	find(st *State, r Record) Record
	// replace adds an update that may change the name and the claims of a record.
	replace(x *Txn, next, previous Record) *Txn
	// idOfName returns the ID of the record with the given name, or "" if there is none.
	idOfName(st *State, project, name string) string
	// inEveryView reports whether a record is sent to every server, including those that hold only
	// part of the catalog. addGlobal adds all such records to refs.
	inEveryView(st *State, id string, r Record) bool
	addGlobal(st *State, refs map[Ref]struct{})
	// hides reports whether r has private fields, such as credentials, that must be withheld from a
	// server.
	hides(st *State, serverID string, r Record) bool
	// redacted returns a copy of r without its private fields. If disable is set, it first applies
	// privacy.disable.
	redacted(r Record, disable bool) Record
	// putPlaceholder adds the substitute for a damaged record, if the kind has one.
	putPlaceholder(st *State, meta *argonv1.Meta)
	// initRecords initializes the records of this kind in st. It clones them from the state "from",
	// or leaves them empty if that state is nil.
	initRecords(st, from *State)
	// addClaims adds the names and unique values of a state's records to claims. See State.Claims.
	addClaims(st *State, claims map[string][]string)
	// relink rebuilds the secondary index of a state's records.
	relink(st *State)
	// apply updates st with one etcd event, which either writes or deletes a record's key.
	apply(st *State, put bool, id string, kv *mvccpb.KeyValue) error
	// record returns the record with the given ID, or nil if there is none. The links method
	// returns that record's secondary index keys.
	record(st *State, id string) proto.Message
	links(st *State, id string) []string
	// copyRecord copies a record from another state, if that state has it.
	copyRecord(st, from *State, id string)
	// store puts r into st, or deletes it.
	store(st *State, r Record, deleted bool)
	// decodeValue decodes a stored value.
	decodeValue(value []byte) (Record, error)
	// take stores a record that was received from another server, or deletes it if value is nil.
	take(st *State, id string, value []byte) error
	// changeOf returns the transaction change that creates, updates or deletes a record, as
	// selected by v.
	changeOf(r Record, v verb) (change, error)
}

// stateKinds lists the kinds that a State holds.
var stateKinds = slices.DeleteFunc(slices.Clone(kinds), func(k kind) bool { return !k.properties().inState })

// properties are the parts of a descriptor that do not depend on the record type.
type properties struct{ inState, named, transactional, leaf, private bool }

// kindOfRecord returns the kind of a record, or nil if a State does not hold that kind.
func kindOfRecord(r Record) kind {
	for _, k := range stateKinds {
		if k.describes(r) {
			return k
		}
	}
	return nil
}

// kindOf returns the kind of a ref, or nil if a State does not hold that kind.
func kindOf(r Ref) kind {
	for _, k := range stateKinds {
		if k.name() == r.Kind {
			return k
		}
	}
	return nil
}

func (t descriptor[T]) name() string { return t.kind }

func (t descriptor[T]) empty() Record { return t.newRecord() }

func (t descriptor[T]) index(st *State) *tree { return &t.records(st).links }

func (t descriptor[T]) all(st *State) iter.Seq[Record] {
	return func(yield func(Record) bool) { t.records(st).Values()(func(r T) bool { return yield(r) }) }
}

func (t descriptor[T]) properties() properties {
	return properties{
		inState: t.records != nil, named: t.nameOf != nil, transactional: t.transactional, leaf: t.leaf,
		private: t.privacy.redact != nil,
	}
}

func (t descriptor[T]) describes(r Record) bool {
	_, ok := r.(T)
	return ok
}

func (t descriptor[T]) find(st *State, r Record) Record { return t.records(st).Get(t.id(r.(T))) }

func (t descriptor[T]) inEveryView(st *State, id string, r Record) bool {
	return t.isGlobal != nil && t.isGlobal(st, id, r.(T))
}

func (t descriptor[T]) addGlobal(st *State, refs map[Ref]struct{}) {
	if t.globalIDs == nil {
		return
	}
	for id := range t.globalIDs(st) {
		refs[Ref{t.kind, id}] = struct{}{}
	}
}

func (t descriptor[T]) hides(st *State, serverID string, r Record) bool {
	return t.privacy.hidden != nil && t.privacy.hidden(st, serverID, r.(T))
}

func (t descriptor[T]) redacted(r Record, disable bool) Record {
	out := proto.Clone(r).(T)
	if disable && t.privacy.disable != nil {
		t.privacy.disable(out)
	}
	if t.privacy.redact != nil {
		t.privacy.redact(out)
	}
	return out
}

func (t descriptor[T]) putPlaceholder(st *State, meta *argonv1.Meta) {
	if t.placeholder != nil {
		t.records(st).Put(meta.GetId(), t.placeholder(meta))
	}
}

func (t descriptor[T]) initRecords(st, from *State) {
	if from == nil {
		*t.records(st) = Records[T]{linksOf: t.indexKeys}
		return
	}
	*t.records(st) = cloneRecords(t.records(from))
	if st.project != "" && OwnedByProjects(t.kind) {
		t.records(st).project = st.project
	}
}

func (t descriptor[T]) relink(st *State) {
	if r := t.records(st); t.linksOf != nil {
		r.linksOf = t.indexKeys
		relink(r)
	}
}

func (t descriptor[T]) apply(st *State, put bool, id string, kv *mvccpb.KeyValue) error {
	if !put {
		t.records(st).Delete(id)
		return nil
	}
	r, err := t.decode(kv)
	if err != nil {
		return err
	}
	t.records(st).Put(id, r)
	return nil
}

func (t descriptor[T]) record(st *State, id string) proto.Message {
	if r, there := t.records(st).byID.Get(id); there {
		return r.(T)
	}
	return nil
}

func (t descriptor[T]) links(st *State, id string) []string {
	if r, there := t.records(st).byID.Get(id); there && t.linksOf != nil {
		return t.linksOf(r.(T))
	}
	return nil
}

func (t descriptor[T]) copyRecord(st, from *State, id string) {
	if r, there := t.records(from).byID.Get(id); there {
		t.records(st).Put(id, r.(T))
	}
}

func (t descriptor[T]) store(st *State, r Record, deleted bool) {
	if id := t.id(r.(T)); deleted {
		t.records(st).Delete(id)
	} else {
		t.records(st).Put(id, r.(T))
	}
}

func (t descriptor[T]) decodeValue(value []byte) (Record, error) {
	return t.decode(&mvccpb.KeyValue{Value: value})
}

func (t descriptor[T]) take(st *State, id string, value []byte) error {
	if value == nil {
		t.records(st).Delete(id)
		return nil
	}
	r := t.newRecord()
	if err := proto.Unmarshal(value, r); err != nil {
		return fmt.Errorf("catalog: received a damaged %s record: %w", t.kind, err)
	}
	t.records(st).Put(id, r)
	return nil
}

func (t descriptor[T]) changeOf(r Record, v verb) (change, error) { return t.change(r.(T), v) }

// changeOf returns the transaction change that creates, updates or deletes a record of any kind, as
// selected by v.
func changeOf(r Record, v verb) (change, error) {
	for _, k := range kinds {
		if k.describes(r) && k.properties().transactional {
			return k.changeOf(r, v)
		}
	}
	return change{}, fmt.Errorf("catalog: %T cannot be part of a transaction", r)
}
