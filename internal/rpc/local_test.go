package rpc

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// Operations that a local volume does not support fail immediately instead of blocking.
func TestLocalVolumes(t *testing.T) {
	w := newFixture(t)
	w.agents()
	create := func(m *argonv1.CreateVolumeRequest) (*argonv1.CreateVolumeResponse, error) {
		m.Store, m.SizeBytes = argonv1.VolumeStore_VOLUME_STORE_LOCAL, 10*resource.MiB
		return call(t, w.volumes.CreateVolume, m)
	}
	res, err := create(&argonv1.CreateVolumeRequest{Name: "scratch", On: "b"})
	w.must(err)
	v := res.GetVolume()
	if r := v.GetVolume().GetReplicas(); len(r) != 1 || resource.ServerName(w.view.State(), r[0].GetServerId()) != "b" || v.GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY || len(res.GetWarnings()) > 0 {
		t.Errorf("got %v", res)
	}
	for what, m := range map[string]*argonv1.CreateVolumeRequest{
		"cannot be replicated":                       {Name: "x", Replicas: 2},
		"cannot be cloned from an image":             {Name: "x", Image: "debian"},
		"cannot be cloned from an image or snapshot": {Name: "x", SnapshotVolume: "scratch", Snapshot: "s"},
	} {
		_, err := create(m)
		wantError(t, err, connect.CodeInvalidArgument, what)
	}
	_, err = create(&argonv1.CreateVolumeRequest{Name: "x", On: "nowhere"})
	wantError(t, err, connect.CodeNotFound, "nowhere")
	_, err = call(t, w.volumes.CreateVolume, &argonv1.CreateVolumeRequest{Name: "x", SizeBytes: resource.MiB, On: "b"})
	wantError(t, err, connect.CodeInvalidArgument, "only for a local volume")
	_, err = call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Volume: "scratch", Name: "s"})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.volumes.ScrubVolume, &argonv1.ScrubVolumeRequest{Name: "scratch"})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "scratch", Server: "b", AcceptLoss: true})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "b", Evacuate: true})
	wantError(t, err, connect.CodeFailedPrecondition, "volume scratch is local to it")
	_, err = call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "db", Spec: &argonv1.MachineSpec{VolumeIds: []string{"scratch"}}})
	w.must(err)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	m, _ := resource.ByName(&st.Machines, "db")
	_, err = w.store.Machines.Update(t.Context(), m.GetMeta().GetId(), func(m *argonv1.Machine) error {
		m.Assignment.ServerId, m.Assignment.Epoch = v.GetVolume().GetReplicas()[0].GetServerId(), 1
		return nil
	})
	w.must(err)
	_, err = call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "b"})
	w.must(err)
	// The restart must be rejected. The machine's local volume is on the drained server, so no
	// server could start the machine again after it stops.
	_, err = call(t, w.machines.RestartMachine, &argonv1.RestartMachineRequest{Name: "db"})
	wantError(t, err, connect.CodeResourceExhausted, "scratch is local to server b, which is not accepting machines")
	st, err = w.env.CurrentState(t.Context())
	w.must(err)
	b, _ := resource.ByName(&st.Servers, "b")
	if costs := strings.Join(apiview.RemovalRisks(st, b), "\n"); !strings.Contains(costs, "cannot be restarted, because local disks are lost: machine db") || strings.Contains(costs, "elsewhere") {
		t.Errorf("unexpected removal risks:\n%s", costs)
	}
	_, err = call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "db", KeepVolumes: true, Force: true})
	w.must(err)
	_, err = call(t, w.volumes.ResizeVolume, &argonv1.ResizeVolumeRequest{Name: "scratch", SizeBytes: 20 * resource.MiB})
	w.must(err)
	_, err = call(t, w.volumes.RemoveVolume, &argonv1.RemoveVolumeRequest{Name: "scratch"})
	w.must(err)
}
