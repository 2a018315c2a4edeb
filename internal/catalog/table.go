package catalog

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/google/uuid"
	"github.com/oklog/ulid/v2"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Callers can test for these errors with errors.Is. They are returned wrapped with the record's
// kind and name.
var (
	ErrNotFound = errors.New("not found")
	// ErrExists indicates that the ID or the name is taken.
	ErrExists = errors.New("already exists")
	// ErrConflict indicates that the record was modified after it was read.
	ErrConflict = errors.New("modified concurrently")
	// ErrUnchanged can be returned by the function passed to Update, to make Update succeed without
	// writing.
	ErrUnchanged = errors.New("unchanged")
)

// NewID returns a new ID. IDs are ULIDs, so they sort by creation time.
func NewID() string { return ulid.Make().String() }

// NewGeneration returns a new VM generation ID, a random UUID (RFC 9562) that lets a guest detect
// that it has been cloned.
func NewGeneration() string { return uuid.NewString() }

// Record is a record that a Table can hold.
type Record interface{ proto.Message }

// Table provides access to all records of one kind. It is safe for concurrent use. The caller owns
// the records that it returns.
//
// If etcd fails during a write, the write may or may not have been committed. Unavailable
// identifies such errors.
type Table[T Record] interface {
	// Get reads a record by ID. It returns ErrNotFound if there is none.
	Get(ctx context.Context, id string) (T, error)
	// ByName reads a record by name. It returns ErrNotFound if there is none, if the kind has no
	// names, or if the server is confined.
	ByName(ctx context.Context, name string) (T, error)
	// ByNameIn is like ByName, but looks in the given project instead of the default project.
	ByNameIn(ctx context.Context, project, name string) (T, error)
	// List reads a consistent snapshot of all records in ID order, which is oldest first.
	List(ctx context.Context) ([]T, error)
	// Create writes a new record. It sets the revision, and the ID and creation time if they are
	// empty. It returns ErrExists if the ID or the name is taken.
	Create(ctx context.Context, r T) error
	// Put writes a previously read record and sets its new revision. It returns ErrConflict if the
	// record has been modified since, and ErrNotFound if it has been deleted. The name cannot be
	// changed.
	Put(ctx context.Context, r T) error
	// Delete deletes a previously read record and releases its name. It returns ErrConflict if the
	// record has been modified since, and ErrNotFound if it has already been deleted.
	Delete(ctx context.Context, r T) error
	// Update reads a record, applies change, and writes the record back, retrying on conflict. change
	// may return ErrUnchanged to skip the write, or any other error to abort. Update returns the
	// resulting record.
	Update(ctx context.Context, id string, change func(T) error) (T, error)
}

// table implements Table. The interface hides the descriptor, whose methods would otherwise be
// compiled again for every kind in every package that uses a Store.
type table[T Record] struct {
	etcd etcd
	descriptor[T]
}

func (t descriptor[T]) key(id string) string       { return t.prefix + id }
func (t descriptor[T]) nameKey(name string) string { return nameKey(t.kind, name) }

func nameKey(kind, name string) string { return namesPrefix + kind + "/" + name }

func (t descriptor[T]) decode(kv *mvccpb.KeyValue) (T, error) {
	r := t.newRecord()
	if err := proto.Unmarshal(kv.Value, r); err != nil {
		return r, fmt.Errorf("catalog: damaged %s record: %w", t.kind, err)
	}
	if t.parts != nil {
		t.parts(r)
	}
	t.setRevisions(r, kv.ModRevision, kv.CreateRevision)
	return r, nil
}

// encode returns the value to store at the record's key, and the cloud-init content that is stored
// under a separate key. The value omits the revision, which etcd maintains.
func (t descriptor[T]) encode(r T) (value string, apart contentPart, err error) {
	stored := proto.CloneOf(r)
	t.setRevisions(stored, 0, 0)
	if t.cloudInit != nil {
		if apart, err = extractContent(t.cloudInit(stored)); err != nil {
			return "", contentPart{}, err
		}
	}
	b, err := proto.Marshal(stored)
	if err != nil {
		return "", contentPart{}, fmt.Errorf("catalog: encode %s: %w", t.describe(r), err)
	}
	return string(b), apart, nil
}

func (t descriptor[T]) describe(r T) string {
	if t.nameOf != nil {
		return fmt.Sprintf("%s %q", t.kind, t.nameOf(r))
	}
	return t.kind + " " + t.id(r)
}

// check rejects a record whose ID or name would produce an invalid etcd key.
func (t descriptor[T]) check(r T) error {
	if t.nameOf != nil {
		if name := t.nameOf(r); name == "" || strings.Contains(name, "/") {
			return fmt.Errorf("catalog: invalid %s name %q", t.kind, name)
		}
	}
	if id := t.id(r); id == "" || strings.Contains(id, "/") {
		return fmt.Errorf("catalog: invalid %s ID %q", t.kind, id)
	}
	return nil
}

func (t *table[T]) Get(ctx context.Context, id string) (T, error) {
	if remote := t.etcd.remote(); remote != nil {
		return t.getRemote(ctx, remote, id)
	}
	var none T
	res, err := t.etcd.Get(ctx, t.key(id))
	if err != nil {
		return none, fmt.Errorf("catalog: read %s %s: %w", t.kind, id, err)
	}
	if len(res.Kvs) == 0 {
		return none, fmt.Errorf("%s %s: %w", t.kind, id, ErrNotFound)
	}
	return t.decode(res.Kvs[0])
}

func (t *table[T]) ByName(ctx context.Context, name string) (T, error) {
	return t.ByNameIn(ctx, "", name)
}

func (t *table[T]) ByNameIn(ctx context.Context, project, name string) (T, error) {
	var none T
	if t.etcd.remote() != nil || strings.Contains(name, "/") { // A slash would select another project.
		return none, fmt.Errorf("%s %q: %w", t.kind, name, ErrNotFound)
	}
	res, err := t.etcd.Get(ctx, t.nameKey(record.Qualify(project, name)))
	if err != nil {
		return none, fmt.Errorf("catalog: read %s %q: %w", t.kind, name, err)
	}
	if len(res.Kvs) == 0 {
		return none, fmt.Errorf("%s %q: %w", t.kind, name, ErrNotFound)
	}
	r, err := t.Get(ctx, string(res.Kvs[0].Value))
	if errors.Is(err, ErrNotFound) { // deleted between the two reads
		return none, fmt.Errorf("%s %q: %w", t.kind, name, ErrNotFound)
	}
	return r, err
}

func (t *table[T]) List(ctx context.Context) ([]T, error) {
	res, err := t.etcd.Get(ctx, t.prefix, clientv3.WithPrefix())
	if err != nil {
		return nil, fmt.Errorf("catalog: list %s records: %w", t.kind, err)
	}
	records := make([]T, 0, len(res.Kvs))
	for _, kv := range res.Kvs {
		r, err := t.decode(kv)
		if err != nil {
			return nil, err
		}
		records = append(records, r)
	}
	return records, nil
}

func (t *table[T]) Create(ctx context.Context, r T) error {
	return t.write(ctx, r, creating)
}

func (t *table[T]) Put(ctx context.Context, r T) error {
	return t.write(ctx, r, putting)
}

func (t *table[T]) Delete(ctx context.Context, r T) error {
	return t.write(ctx, r, deleting)
}

func (t *table[T]) write(ctx context.Context, r T, v verb) error {
	c, err := t.change(r, v)
	if err != nil {
		return err
	}
	revision, err := commit(ctx, t.etcd, []change{c})
	if err != nil {
		return err
	}
	switch v {
	case creating:
		t.setRevisions(r, revision, revision)
	case putting:
		t.setRevisions(r, revision, t.created(r))
	}
	return nil
}

func (t *table[T]) Update(ctx context.Context, id string, change func(T) error) (T, error) {
	for {
		r, err := t.Get(ctx, id)
		if err != nil {
			return r, err
		}
		var old Record
		if hasUserSpec(r) && !isWorkload(r) {
			old = proto.Clone(r)
		}
		if err := change(r); err != nil {
			if errors.Is(err, ErrUnchanged) {
				return r, nil
			}
			return r, err
		}
		if old != nil && !sameSpec(old, r) {
			return r, errSpecChanged(t.kind)
		}
		err = t.Put(ctx, r)
		if errors.Is(err, ErrConflict) {
			continue
		}
		return r, err
	}
}
