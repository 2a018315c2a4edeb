package rpc

import (
	"context"
	"errors"
	"testing"
	"time"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestSimulate(t *testing.T) {
	w := newFixture(t)
	api := New(w.local, w.env.Log)
	w.serve(ForSocket(api.Handler()))
	w.must(w.store.Volumes.Create(t.Context(), &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "V", Name: "data"}, SizeBytes: resource.MiB, DesiredReplicas: 1, NextReplicaId: 2, Epoch: 1,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: "B", State: resourcetest.InSync}},
	}))
	res, err := call(t, w.cluster.Simulate, &argonv1.SimulateRequest{Lose: []string{"b"}, Add: 2})
	w.must(err)
	if before, after := res.GetBefore(), res.GetAfter(); before.GetServers() != 2 || before.GetVolumesHealthy() != 1 || after.GetServers() != 3 || len(res.GetVolumes()) != 1 {
		t.Errorf("result = %v", res)
	}
	if st := w.view.State(); st.Servers.Len() != 2 || !st.Leases.Has("B") {
		t.Error("the simulation changed the server's view of the catalog")
	}
	_, err = call(t, w.cluster.Simulate, &argonv1.SimulateRequest{Lose: []string{"nope"}})
	wantError(t, err, connect.CodeNotFound, "nope")
	_, err = call(t, w.cluster.Simulate, &argonv1.SimulateRequest{Add: whatif.MaxServers + 1})
	wantError(t, err, connect.CodeInvalidArgument, "limit 5000")

	api.simulating.Store(true)
	_, err = call(t, w.cluster.Simulate, &argonv1.SimulateRequest{Add: 1})
	wantError(t, err, connect.CodeResourceExhausted, "another simulation")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := whatif.Simulate(ctx, w.view.State(), time.Now(), &argonv1.SimulateRequest{Add: 1}); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled simulation: error %v", err)
	}
}
