package storage

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
)

// droppingStore passes the name of each dropped socket to a function.
type droppingStore struct {
	FDStore
	dropped func(name string)
}

func (s droppingStore) Drop(_ context.Context, path string) error {
	s.dropped(filepath.Base(path))
	return nil
}

func TestReleaseSockets(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, dir := agenttest.NewCatalog(t), t.TempDir()
	socket := func(id string) string { return filepath.Join(dir, id+".nbd") }
	volume := &catalogv1.Volume{Meta: &argonv1.Meta{Id: "b", Name: "b"}}
	machine := &catalogv1.Machine{Meta: &argonv1.Meta{Name: "m"}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"a"}}}
	must(c.Store.Volumes.Create(ctx, volume))
	must(c.Store.Machines.Create(ctx, machine))
	must(c.View.Sync(ctx))
	for _, id := range []string{"a", "b", "c"} {
		must(os.WriteFile(socket(id), nil, 0o600))
	}

	var order []string
	v := NewVolumes(Options{Socket: socket, FDStore: droppingStore{dropped: func(name string) {
		order = append(order, name)
		switch name { // Each release makes one more socket unused.
		case "c.nbd":
			must(os.WriteFile(socket("new"), nil, 0o600))
			must(c.Store.Volumes.Delete(ctx, volume))
		case "b.nbd":
			must(c.Store.Machines.Delete(ctx, machine))
		}
	}}})
	must(v.ReleaseSockets(ctx, c.View))
	if want := []string{"c.nbd", "b.nbd", "a.nbd"}; !slices.Equal(order, want) {
		t.Errorf("released %q, want %q", order, want)
	}
	if left := v.Sockets(); !slices.Equal(left, []string{"new"}) {
		t.Errorf("the sockets %q are left, want only the socket of this daemon", left)
	}
}
