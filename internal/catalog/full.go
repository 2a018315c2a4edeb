package catalog

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// ErrFull indicates that the catalog rejects writes that would grow it.
var ErrFull = errors.New("the catalog is full")

func errFull() error {
	return fmt.Errorf("%w: remove unneeded machines, volumes, snapshots, checkpoints or cloud-init user data, "+
		"then try again (a full disk can also cause this)",
		ErrFull)
}

// smallGrowth is the number of bytes by which a record may still grow when the catalog is full. It
// is enough for a change of desired state, such as a removal request. Space is reserved for these
// small changes, and it would take millions of them to exhaust it.
const smallGrowth = 64

// SetFull marks the catalog as full or not full. A full catalog rejects new records and new
// cloud-init data. It also rejects a transaction that enlarges a record, if that transaction uses
// Txn.LimitGrowth.
func (s *Store) SetFull(ctx context.Context, full bool) error {
	var err error
	if full {
		err = s.etcd.Put(ctx, fullKey, "1")
	} else {
		err = s.etcd.Delete(ctx, fullKey)
	}
	if err != nil {
		return fmt.Errorf("catalog: set or clear the catalog-full flag: %w", err)
	}
	return nil
}

// notFullGuard returns the guard for changes that grow the catalog.
func notFullGuard() guard {
	return guard{key: fullKey, refused: func(*mvccpb.KeyValue) error { return errFull() }}
}

// grows reports whether changes make the catalog larger.
func grows(changes []change, p contentChanges) bool {
	return len(p.written) > 0 || slices.ContainsFunc(changes, func(c change) bool { return c.grows })
}

// LimitGrowth forbids the transaction to enlarge a record while the catalog is full. Such a
// transaction fails with ErrFull. Record sizes are compared with those in st. Creating a record in
// a full catalog fails even without LimitGrowth.
//
// Call LimitGrowth after all records have been added to the transaction. Use it for user requests.
// Do not use it for status updates, which must keep working.
func (x *Txn) LimitGrowth(st *State) {
	for i, c := range x.changes {
		if c.verb == putting && sizeOf(c.record) > sizeOf(st.find(c.record))+smallGrowth {
			x.changes[i].grows = true
		}
	}
}

// sizeOf returns a record's size without its last-change metadata. That metadata is written even
// when the catalog is full, so it does not count as growth.
func sizeOf(r Record) int {
	size := proto.Size(r)
	if head, ok := r.(interface{ GetMeta() *argonv1.Meta }); ok {
		size -= proto.Size(head.GetMeta().GetLastChange())
	}
	return size
}

// find returns the state's record with the same ID as r, or a nil pointer if there is none. It returns
// r itself if a State does not hold that kind.
func (st *State) find(r Record) Record {
	if k := kindOfRecord(r); k != nil && k.properties().transactional {
		return k.find(st, r)
	}
	return r
}
