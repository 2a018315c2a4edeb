package rpc

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
)

// Operations that a local volume does not support fail immediately instead of blocking.
func TestLocalVolumes(t *testing.T) {
	w := newFixture(t)
	w.agents()
	create := func(m *argonv1.Volume) (*argonv1.CreateResourceResponse, error) {
		m.Spec.Store, m.Spec.SizeBytes = argonv1.VolumeStore_VOLUME_STORE_LOCAL, 10*resource.MiB
		return w.create(m)
	}
	res, err := create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "scratch"}, Spec: &argonv1.VolumeSpec{On: "b"}})
	w.must(err)
	v := res.GetResource().GetVolume()
	if r := v.GetStatus().GetReplicas(); len(r) != 1 || resource.ServerName(w.view.State(), r[0].GetServerId()) != "b" || v.GetStatus().GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY || len(res.GetWarnings()) > 0 {
		t.Errorf("got %v", res)
	}
	for what, m := range map[string]*argonv1.Volume{
		"cannot be replicated":           {Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{Replicas: 2}},
		"cannot be cloned from an image": {Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{Image: "debian"}},
		"cannot be cloned from an image or snapshot": {
			Meta: &argonv1.Meta{Name: "x"},
			Spec: &argonv1.VolumeSpec{SnapshotVolume: "scratch", Snapshot: "s"},
		},
	} {
		_, err := create(m)
		wantError(t, err, connect.CodeInvalidArgument, what)
	}
	_, err = create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{On: "nowhere"}})
	wantError(t, err, connect.CodeNotFound, "nowhere")
	_, err = w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "x"}, Spec: &argonv1.VolumeSpec{SizeBytes: resource.MiB, On: "b"}})
	wantError(t, err, connect.CodeInvalidArgument, "only for a local volume")
	_, err = call(t, w.snaps.CreateSnapshot, &argonv1.CreateSnapshotRequest{Volume: "scratch", Name: "s"})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.volumes.ScrubVolume, &argonv1.ScrubVolumeRequest{Name: "scratch"})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.volumes.PromoteReplica, &argonv1.PromoteReplicaRequest{Volume: "scratch", Server: "b", AcceptLoss: true})
	wantError(t, err, connect.CodeFailedPrecondition, "is a local volume")
	_, err = call(t, w.servers.DrainServer, &argonv1.DrainServerRequest{Name: "b", Evacuate: true})
	wantError(t, err, connect.CodeFailedPrecondition, "volume scratch is local to it")
	_, err = w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "db"}, Spec: &argonv1.MachineSpec{VolumeIds: []string{"scratch"}}})
	w.must(err)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	m, _ := resource.ByName(&st.Machines, "db")
	_, err = w.store.Machines.Update(t.Context(), m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
		m.Assignment.ServerId, m.Assignment.Epoch = v.GetStatus().GetReplicas()[0].GetServerId(), 1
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
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "db", KeepVolumes: true, Force: true})
	w.must(err)
	_, err = client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "scratch", Spec: &argonv1.VolumeSpec{SizeBytes: 20 * resource.MiB}})
	w.must(err)
	_, err = w.remove(&argonv1.DeleteResourceRequest{Kind: "volume", Name: "scratch"})
	w.must(err)
}
