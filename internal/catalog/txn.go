package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Txn is an atomic change to several records of any kind. Each record may appear in a Txn only
// once. A Txn is not safe for concurrent use.
//
// A Txn captures each record when the record is added, and does not modify it. The only exception
// is Create, which fills in the record's ID and creation time. A record from a View's State can
// therefore be passed to Put without being copied. The commit then fails if that record has changed
// in the catalog. After a commit, read the records again to get their new revisions.
//
// As configured by internal/cluster, etcd accepts 2048 operations per transaction, which is enough
// for 1,000 records.
type Txn struct {
	store      *Store
	base       *State // See TxnOn.
	serialized bool
	rebinds    bool // See AllowRebinding.
	changes    []change
	err        error
	onWrite    func(r Record, created bool)
}

// Txn starts a transaction.
func (s *Store) Txn() *Txn { return &Txn{store: s} }

// Create adds the creation of a record; see Table.Create. It refuses the kinds in schema.Kinds.
func (x *Txn) Create(r Record) *Txn { return x.checkSpec(r).add(r, creating) }

// OnWrite makes Create and Put pass each record to prepare first, which may modify the record.
func (x *Txn) OnWrite(prepare func(r Record, created bool)) *Txn {
	x.onWrite = prepare
	return x
}

// Write describes the effect of a transaction on one record.
type Write struct {
	Kind string
	// Old is a nil pointer of the record's type if the transaction creates the record.
	Old, New Record
	Deleted  bool
}

// Preview returns the state that would result from committing the transaction on st, and the
// writes that lead to it.
func (x *Txn) Preview(st *State) (next *State, writes []Write) {
	next = st.Clone()
	for _, c := range x.changes {
		if k := kindOfRecord(c.record); k != nil {
			writes = append(writes, Write{k.name(), k.find(st, c.record), c.record, c.verb == deleting})
			k.store(next, c.record, c.verb == deleting)
		}
	}
	return next, writes
}

// Put adds the update of a record; see Table.Put. It cannot change the spec of a kind in schema.Kinds.
func (x *Txn) Put(r Record) *Txn { return x.checkSpec(r).add(r, putting) }

// Touch adds a write of r with its content unchanged. It does nothing if the transaction already
// changes that record, and a later change of the record replaces it.
func (x *Txn) Touch(r Record) *Txn {
	if c, err := changeOf(r, putting); err == nil && x.covers(c.key) {
		return x
	}
	x.Put(r)
	x.changes[len(x.changes)-1].touch = true
	return x
}

// Creates reports whether the transaction creates a record with the given kind and name, in any project.
func (x *Txn) Creates(kind, name string) bool {
	return slices.ContainsFunc(x.changes, func(c change) bool {
		r, ok := c.record.(record.Named)
		return ok && c.verb == creating && r.GetMeta().GetName() == name && kindOfRecord(c.record).name() == kind
	})
}

// covers reports whether the transaction already changes or compares a key.
func (x *Txn) covers(key string) bool {
	return slices.ContainsFunc(x.changes, func(c change) bool { return c.key == key })
}

// Delete adds the deletion of a record; see Table.Delete.
func (x *Txn) Delete(r Record) *Txn { return x.add(r, deleting) }

// ChangeCluster reads the cluster record, and adds its update. It returns the record that will be written.
func (x *Txn) ChangeCluster(ctx context.Context, alter func(*argonv1.Cluster)) (*argonv1.Cluster, error) {
	c, revision, err := x.store.readCluster(ctx)
	if err != nil {
		return nil, err
	}
	alter(c)
	value, err := proto.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("catalog: encode cluster record: %w", err)
	}
	x.changes = append(x.changes, change{
		what: "the cluster record", key: clusterKey,
		guards: []guard{{key: clusterKey, revision: revision, refused: changed}},
		ops:    []clientv3.Op{clientv3.OpPut(clusterKey, string(value))},
	})
	return c, nil
}

// SealedBy makes the transaction fail if keyID is no longer the key that encrypts new secrets.
func (x *Txn) SealedBy(ctx context.Context, keyID string) *Txn {
	c, revision, err := x.store.readCluster(ctx)
	if err == nil && c.GetSecretKeyId() != keyID {
		err = fmt.Errorf("secret encryption key: %w", ErrConflict)
	}
	x.err = cmp.Or(x.err, err)
	x.changes = append(x.changes, change{
		what: "the cluster record", key: clusterKey,
		guards: []guard{{key: clusterKey, revision: revision, refused: changed}},
	})
	return x
}

// WhileLost makes the transaction fail with ErrConflict if the server has a lease, or if its record
// does not have the given revision, which is 0 for a removed server. Every change that assumes that
// a server's workloads are not running needs this condition, because a server that regains its
// lease resumes them without writing their records. The server's record is compared because it can
// exempt the workloads from fencing.
func (x *Txn) WhileLost(serverID string, revision int64) *Txn {
	lease := LeaseKey(serverID)
	if x.covers(lease) {
		return x
	}
	x.changes = append(x.changes, change{what: "server " + serverID, key: lease, guards: []guard{
		{key: lease, refused: conflict},
		{key: servers.key(serverID), revision: revision, refused: conflict},
	}})
	return x
}

// Serialize makes the transaction fail with ErrConflict if another serialized transaction was committed after the given
// revision, from which it must have been planned. This protects the rules that no single record or claim can, such as
// that subnets must not overlap. Only the first call has an effect.
func (x *Txn) Serialize(revision int64) *Txn {
	if !x.serialized {
		x.changes = append(x.changes, change{
			what: "the cluster", verb: putting,
			guards: []guard{{key: serialKey, revision: revision, orEarlier: true, refused: conflict}},
			ops:    []clientv3.Op{clientv3.OpPut(serialKey, "")},
		})
	}
	x.serialized = true
	return x
}

// DryRun drops the writes that have been added, and keeps their conditions. Commit then changes nothing, but fails
// exactly if the real commit would.
func (x *Txn) DryRun() {
	x.relaxProjectGuards()
	growing := grows(x.changes, contentChangesOf(x.changes))
	for i, c := range x.changes {
		x.changes[i] = change{what: c.what, key: c.key, guards: c.guards, grows: growing}
	}
}

// Empty reports whether there is nothing to commit.
func (x *Txn) Empty() bool { return len(x.changes) == 0 && x.err == nil }

// Commit applies all changes or none. ErrExists, ErrConflict and ErrNotFound are wrapped with the
// record that caused them. A transaction can be committed only once.
func (x *Txn) Commit(ctx context.Context) error {
	_, err := x.CommitRevision(ctx)
	return err
}

// CommitRevision is like Commit, but also returns the revision of the change, or 0 for an empty
// transaction.
func (x *Txn) CommitRevision(ctx context.Context) (int64, error) {
	if x.err != nil || len(x.changes) == 0 {
		return 0, x.err
	}
	x.relaxProjectGuards()
	return commit(ctx, x.store.etcd, x.changes)
}

func (x *Txn) add(r Record, v verb) *Txn {
	if x.onWrite != nil && v != deleting {
		x.onWrite(r, v == creating)
	}
	c, err := changeOf(r, v)
	x.changes = slices.DeleteFunc(x.changes, func(other change) bool { return other.touch && other.key == c.key })
	if err == nil && x.covers(c.key) {
		err = fmt.Errorf("catalog: %s appears twice in one transaction", c.what)
	}
	x.err = cmp.Or(x.err, err)
	x.changes = append(x.changes, c)
	return x
}

// verb is the operation applied to a record.
type verb uint8

const (
	creating verb = iota
	putting
	deleting
)

// change is one record's part of a transaction.
type change struct {
	what   string // describes the record in errors
	key    string
	record Record // nil if the change belongs to no table
	verb   verb
	touch  bool // See Txn.Touch.
	// grows is true if the change enlarges the catalog. A full catalog rejects such changes.
	grows  bool
	part   contentPart
	guards []guard
	ops    []clientv3.Op
}

// guard is a transaction precondition on one key.
type guard struct {
	key string
	// revision is the expected revision of the key's last change. 0 means that the key must not
	// exist.
	revision int64
	// orEarlier also accepts an earlier revision, and a missing key.
	orEarlier bool
	// value, if set, is the value that the key must have. It is compared instead of the key's
	// revision.
	value string
	// present requires only that the key exists, regardless of its revision and its possibly large
	// value.
	present bool
	// emptyTo, if set, requires that no key in the range [key, emptyTo) was created after the revision.
	emptyTo string
	// refused returns the error to report if this precondition fails. Its argument is the key's
	// actual value, or nil if the key does not exist.
	refused func(found *mvccpb.KeyValue) error
}

func (g guard) compare() clientv3.Cmp {
	switch {
	case g.emptyTo != "":
		return clientv3.Compare(clientv3.CreateRevision(g.key), "<", g.revision+1).WithRange(g.emptyTo)
	case g.present:
		return clientv3.Compare(clientv3.ModRevision(g.key), ">", 0)
	case g.orEarlier:
		return clientv3.Compare(clientv3.ModRevision(g.key), "<", g.revision+1)
	case g.value != "":
		return clientv3.Compare(clientv3.Value(g.key), "=", g.value)
	}
	return clientv3.Compare(clientv3.ModRevision(g.key), "=", g.revision)
}

// read returns the operation that fetches the key to diagnose a failed comparison.
func (g guard) read() clientv3.Op {
	switch {
	case g.emptyTo != "" && g.revision > 0:
		return clientv3.OpGet(g.key, clientv3.WithRange(g.emptyTo), clientv3.WithLimit(1), clientv3.WithMinCreateRev(g.revision+1))
	case g.emptyTo != "":
		return clientv3.OpGet(g.key, clientv3.WithRange(g.emptyTo), clientv3.WithLimit(1), clientv3.WithKeysOnly())
	case g.present:
		return clientv3.OpGet(g.key, clientv3.WithKeysOnly())
	}
	return clientv3.OpGet(g.key)
}

// holds reports whether a key that was read from etcd satisfies the precondition. It is the local
// equivalent of the comparison that guard.compare sends to etcd.
func (g guard) holds(found *mvccpb.KeyValue) bool {
	switch {
	case g.emptyTo != "":
		return found == nil
	case g.present:
		return found != nil
	case g.orEarlier:
		return found.GetModRevision() <= g.revision
	case g.value != "":
		return found != nil && string(found.Value) == g.value
	}
	return found.GetModRevision() == g.revision
}

// noKeyUnder requires that no key has a prefix.
func noKeyUnder(prefix string) guard {
	return guard{key: prefix, emptyTo: clientv3.GetPrefixRangeEnd(prefix), refused: conflict}
}

func taken(*mvccpb.KeyValue) error { return ErrExists }

func changed(found *mvccpb.KeyValue) error {
	if found == nil {
		return ErrNotFound
	}
	return ErrConflict
}

func renamed(*mvccpb.KeyValue) error { return errors.New("name cannot be changed") }

// change returns the etcd operations and preconditions that create, update or delete a record, as
// selected by v.
func (t descriptor[T]) change(r T, v verb) (change, error) {
	if v == creating {
		t.prepare(r)
	}
	if err := t.check(r); err != nil {
		return change{}, err
	}
	value, apart, err := t.encode(r)
	if err != nil {
		return change{}, err
	}
	c := change{what: t.describe(r), key: t.key(t.id(r)), record: r, verb: v, grows: v == creating, part: apart}
	switch {
	case v == creating:
		c.guards = []guard{{key: c.key, refused: taken}}
	case t.revision(r) == 0: // as a guard, revision 0 would mean that the record does not exist
		return change{}, fmt.Errorf("catalog: write %s: record was not read first, so it has no revision to compare", c.what)
	default:
		c.guards = []guard{{key: c.key, revision: t.revision(r), refused: changed}}
	}
	if v == deleting {
		c.ops = []clientv3.Op{clientv3.OpDelete(c.key)}
	} else {
		c.ops = []clientv3.Op{clientv3.OpPut(c.key, value)}
	}
	if t.nameOf != nil {
		t.changeName(&c, r, v)
	}
	t.changeClaims(&c, r, v)
	return c, nil
}

// changeName adds the guard and operation for the key that makes the record's name unique.
func (t descriptor[T]) changeName(c *change, r T, v verb) {
	key := t.nameKeyOf(r)
	switch v {
	case creating:
		c.guards = append(c.guards, guard{key: key, refused: taken})
		c.ops = append(c.ops, clientv3.OpPut(key, t.id(r)))
	case putting:
		c.guards = append(c.guards, guard{key: key, value: t.id(r), refused: renamed})
	case deleting:
		c.guards = append(c.guards, guard{key: key, value: t.id(r), refused: renamed})
		c.ops = append(c.ops, clientv3.OpDelete(key))
	}
}

// commit applies changes atomically and returns the revision.
func commit(ctx context.Context, e etcd, changes []change) (int64, error) {
	if remote := e.remote(); remote != nil {
		return commitRemote(ctx, remote, changes)
	}
	apart := contentChangesOf(changes)
	common := []guard{e.schemaGuard()}
	if grows(changes, apart) {
		common = append(common, notFullGuard())
	}
	// Cloud-init content is stored separately from its record. Put the preconditions on that
	// content last, because only the first failed precondition is reported, and a precondition on a
	// record gives a more useful error.
	all := append([]change{{what: changes[0].what, guards: common}}, changes...)
	all = append(all, change{what: changes[0].what, guards: apart.guards(), ops: apart.ops})
	var guards []clientv3.Cmp
	var reads, ops []clientv3.Op // the reads identify the failed guard
	for _, c := range all {
		for _, g := range c.guards {
			guards, reads = append(guards, g.compare()), append(reads, g.read())
		}
		ops = append(ops, c.ops...)
	}
	res, err := e.Txn(ctx, guards, ops, reads)
	if errors.Is(err, rpctypes.ErrNoSpace) {
		return 0, fmt.Errorf("%s: %w", changes[0].what, errFull())
	}
	if errors.Is(err, ErrIndeterminate) {
		if revision, ok := committedBefore(all, readResults(res)); ok {
			return cmp.Or(revision, res.Header.Revision), nil
		}
		var revision int64
		if revision, err = outcomeFromHistory(ctx, e, changes); revision != 0 {
			return revision, nil
		}
	}
	if err != nil {
		return 0, fmt.Errorf("catalog: write %s: %w", changes[0].what, err)
	}
	if !res.Succeeded {
		if err = failedGuardError(all, readResults(res)); errors.Is(err, errOtherSchema) {
			return commit(ctx, e, changes)
		}
		return 0, err
	}
	for _, id := range apart.released {
		// Ignore the error. Cloud-init content that cannot be deleted now is garbage-collected
		// later.
		_ = dropContent(ctx, e, id)
	}
	return res.Header.Revision, nil
}

// readResults returns the key-value pairs that etcd sent back with a failed transaction, one for
// each precondition. The entry for a missing key is nil.
func readResults(res *clientv3.TxnResponse) []*mvccpb.KeyValue {
	found := make([]*mvccpb.KeyValue, len(res.Responses))
	for i, r := range res.Responses {
		if kvs := r.GetResponseRange().GetKvs(); len(kvs) > 0 {
			found[i] = kvs[0]
		}
	}
	return found
}

// failedGuardError returns the error of the first precondition that failed. The "found" slice holds
// the value that the transaction read for each precondition's key, or nil for a missing key.
func failedGuardError(changes []change, found []*mvccpb.KeyValue) error {
	for _, c := range changes {
		for i, g := range c.guards {
			if g.holds(found[i]) {
				continue
			}
			err := g.refused(found[i])
			if errors.Is(err, ErrSchema) || errors.Is(err, ErrNoCluster) {
				return err
			}
			return fmt.Errorf("%s: %w", c.what, err)
		}
		found = found[len(c.guards):]
	}
	return fmt.Errorf("%s: %w", changes[0].what, ErrConflict)
}
