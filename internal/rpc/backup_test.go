package rpc

import (
	"context"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// heldBackups is a fake backup source. It sends the first part of each backup, and then keeps the
// backup open until the release channel is closed.
type heldBackups struct {
	ops.Members
	release chan struct{}
}

func (h heldBackups) Backup(ctx context.Context, _ bool, send func([]byte) error) error {
	err := send([]byte("part"))
	select {
	case <-h.release:
	case <-ctx.Done():
	}
	return err
}

// A confined server may run only one backup at a time, because each backup in progress keeps a copy
// of the catalog on the voter's disk.
func TestConfinedServerGetsOneBackupAtATime(t *testing.T) {
	w := confinedFixture(t)
	held := heldBackups{w.parts.Members, make(chan struct{})}
	w.parts.Members = held
	b := w.as(serverB)
	begin := func() (*connect.ServerStreamForClient[argonv1.BackupClusterResponse], error) {
		stream, err := b.cluster.BackupCluster(t.Context(), connect.NewRequest(&argonv1.BackupClusterRequest{}))
		w.must(err)
		stream.Receive()
		return stream, stream.Err()
	}
	first, err := begin()
	w.must(err)
	if _, err := begin(); err == nil {
		t.Error("a second backup started during the first")
	}
	close(held.release)
	for first.Receive() {
	}
	if _, err := begin(); err != nil {
		t.Errorf("backup after the first has ended: %v", err)
	}
}
