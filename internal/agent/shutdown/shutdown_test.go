package shutdown

import (
	"context"
	"log/slog"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// A stopping server keeps waiting while machines are moving, even if the catalog does not change.
// It does not wait for machines that no other server can take.
func TestAwaitMoves(t *testing.T) {
	for _, tt := range []struct {
		name    string
		machine *catalogv1.Machine
		waits   bool
	}{
		{"migrating", &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1, Migration: &argonv1.Migration{ToServerId: "b", Epoch: 2}}}, true},
		{"shut down to start elsewhere", &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1, Move: &catalogv1.Move{FromServerId: "a", Epoch: 1}}}, true},
		{"no target", &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1}}, false},
		{"elsewhere", &catalogv1.Machine{Assignment: &catalogv1.Assignment{ServerId: "b", Epoch: 1, Migration: &argonv1.Migration{ToServerId: "c", Epoch: 2}}}, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(context.Background())
			store, err := catalog.Create(ctx, catalogtest.Start(t), &argonv1.Cluster{Id: "c", Name: "test"})
			if err != nil {
				t.Fatal(err)
			}
			tt.machine.Meta = &argonv1.Meta{Id: "m", Name: "m"}
			if err := store.Machines.Create(ctx, tt.machine); err != nil {
				t.Fatal(err)
			}
			view := catalog.NewView(store, slog.New(slog.DiscardHandler))
			ended := make(chan struct{})
			go func() {
				defer close(ended)
				_ = view.Run(ctx)
			}()
			defer func() {
				cancel()
				<-ended
			}()
			for {
				changed := view.Changed()
				if st := view.State(); st != nil && st.Machines.Get("m") != nil {
					break
				}
				<-changed
			}
			// In the test cases where awaitMoves is expected to keep waiting, only the context's
			// deadline can make it return.
			waiting, stop := context.WithCancel(ctx)
			defer stop()
			if tt.waits {
				waiting, stop = context.WithTimeout(ctx, 300*time.Millisecond)
				defer stop()
			}
			awaitMoves(waiting, view, "a", 10*time.Millisecond)
			if waited := waiting.Err() != nil; waited != tt.waits {
				t.Errorf("waited until the deadline: %v, want %v", waited, tt.waits)
			}
		})
	}
}
