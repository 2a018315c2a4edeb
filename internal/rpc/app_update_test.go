package rpc

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/emptypb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func dbSpec() *argonv1.AppSpec {
	return &argonv1.AppSpec{
		Singleton: true, Instances: new(uint32(1)), Template: &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app"}},
		Volumes: []*argonv1.AppVolume{{Name: "data", Path: "/data", SizeBytes: 8 * resource.MiB}},
	}
}

// fixtureWithApp returns a fixture with the app "db", whose only instance "db" runs on server a
// with the volume "data".
func fixtureWithApp(t *testing.T) (w *fixture, volumeID string) {
	w = newFixture(t)
	withKeys(w)
	w.agents()
	volume, err := w.create(&argonv1.Volume{Meta: &argonv1.Meta{Name: "data"}, Spec: &argonv1.VolumeSpec{SizeBytes: 8 * resource.MiB}})
	w.must(err)
	volumeID = volume.GetResource().GetVolume().GetMeta().GetId()
	app, err := w.create(&argonv1.App{Meta: &argonv1.Meta{Name: "db"}, Spec: dbSpec()})
	w.must(err)
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "db"}, Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{AppId: app.GetResource().GetApp().GetMeta().GetId(), App: "db", Number: 1, Revision: 1},
		Spec:       &argonv1.MachineSpec{MemoryBytes: 64 * resource.MiB, VolumeIds: []string{volumeID}, Container: &argonv1.Container{ImageId: "I"}},
		Run:        &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
		Assignment: &catalogv1.Assignment{ServerId: "A", Epoch: 1},
		Status: &catalogv1.MachineStatus{
			State: argonv1.MachineState_MACHINE_STATE_RUNNING, ServerId: "A", Epoch: 1,
			DiskSizes: []*argonv1.DiskSize{{VolumeId: volumeID, SizeBytes: 8 * resource.MiB}},
		},
	}))
	return w, volumeID
}

// Every MachineService method that takes a machine name must reject an app instance, unless the
// method only reads the record. The test lists the methods by reflection, so it also covers new
// ones.
func TestMachineMethodsRejectInstances(t *testing.T) {
	w, _ := fixtureWithApp(t)
	server := httptest.NewUnstartedServer(ForSocket(New(w.local, w.env.Log).Handler()))
	server.EnableHTTP2 = true
	server.StartTLS()
	defer server.Close()
	allowed := []protoreflect.Name{"CreateMachineFromUrl", "ConvertMachineDefinition", "ImportMachine"}
	allowed = append(allowed, "QuiesceMachine") // A backup flushes the volumes of instances.
	service := argonv1.File_argon_v1_machine_service_proto.Services().ByName("MachineService")
	for i := range service.Methods().Len() {
		method := service.Methods().Get(i)
		if slices.Contains(allowed, method.Name()) {
			continue
		}
		req := dynamicpb.NewMessage(method.Input())
		for name, value := range map[protoreflect.Name]string{"name": "db", "copy": "twin", "clone": "twin", "format": "qcow2"} {
			if f := method.Input().Fields().ByName(name); f != nil {
				req.Set(f, protoreflect.ValueOfString(value))
			}
		}
		if method.Name() == "ExecInMachine" {
			proto.Merge(req, &argonv1.ExecInAppRequest{Start: &argonv1.ExecInAppRequest_Start{Name: "db", Command: []string{"true"}}})
		}
		// In gRPC, unary and streaming methods share a wire format, so a bidirectional stream can
		// call any method.
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		url := server.URL + "/" + string(service.FullName()) + "/" + string(method.Name())
		stream := connect.NewClient[dynamicpb.Message, emptypb.Empty](server.Client(), url, connect.WithGRPC()).CallBidiStream(ctx)
		if err := cmp.Or(stream.Send(req), stream.CloseRequest()); err != nil && !errors.Is(err, io.EOF) {
			t.Errorf("%s: %v", method.Name(), err)
		}
		if _, err := stream.Receive(); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(err.Error(), "is an instance of app db") {
			t.Errorf("%s: %v", method.Name(), err)
		}
		cancel()
		_ = stream.CloseResponse()
	}
	for _, err := range []error{
		second(updateSpec[*argonv1.Machine](w, "db", 0, &argonv1.MachineSpec{Cpus: 2})), client.Delete[*argonv1.Machine](t.Context(), w.client, "db"),
	} {
		wantError(t, err, connect.CodeFailedPrecondition, "is an instance of app db")
	}
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	if v, _ := resource.ByName(&st.Volumes, "data"); st.Machines.Len() != 1 || st.Checkpoints.Len() != 0 || v.GetNextSnapshotId() > 1 {
		t.Errorf("the rejected calls left %d machines, %d checkpoints and the volume %v", st.Machines.Len(), st.Checkpoints.Len(), v)
	}
}

func TestStatusCountsInstancesSeparately(t *testing.T) {
	w, _ := fixtureWithApp(t)
	s, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	w.must(err)
	a := s.GetServers()[0]
	got := []uint32{s.GetMachinesRunning(), s.GetMachinesTotal(), a.GetMachines(), s.GetInstancesRunning(), s.GetInstancesTotal(), a.GetInstances()}
	if want := []uint32{0, 0, 0, 1, 1, 1}; !slices.Equal(got, want) {
		t.Errorf("counts = %v, want %v", got, want)
	}
}

func TestSetAppRejects(t *testing.T) {
	w, _ := fixtureWithApp(t)
	w.must(w.store.Secrets.Create(t.Context(), &catalogv1.Secret{Meta: &argonv1.Meta{Id: "S", Name: "key"}, Values: []*argonv1.SecretValue{{Version: 1}}}))
	for want, change := range map[string]func(*argonv1.AppSpec){
		"mount path \"/data:rw\" contains a colon": func(s *argonv1.AppSpec) { s.Volumes[0].Path = "/data:rw" },
		"path \"/key:ro\" contains a colon": func(s *argonv1.AppSpec) {
			s.Template.Container.Secrets = []*argonv1.SecretRef{{Name: "key", Path: "/key:ro"}}
		},
		"cannot shrink":                      func(s *argonv1.AppSpec) { s.Volumes[0].SizeBytes = 4 * resource.MiB },
		"cannot be converted":                func(s *argonv1.AppSpec) { s.Volumes[0].Local = true },
		"file system cannot be changed":      func(s *argonv1.AppSpec) { s.Volumes[0].FileSystem = "xfs" },
		"[UPDATE volume]":                    func(s *argonv1.AppSpec) { s.Volumes[0].Storage = onlyOn("room", "1") },
		"list volumes in spec.volumes":       func(s *argonv1.AppSpec) { s.Template.Container.Mounts = []*argonv1.Mount{{Path: "/x"}} },
		"checkpointInterval applies only to": func(s *argonv1.AppSpec) { s.Template.CheckpointInterval = durationpb.New(time.Hour) },
		"cannot resume from a checkpoint":    func(s *argonv1.AppSpec) { s.Template.OnFailure = argonv1.FailoverPolicy_FAILOVER_POLICY_RESUME },
		"update_deadline: invalid value":     func(s *argonv1.AppSpec) { s.UpdateDeadline = durationpb.New(time.Millisecond) },
		"unknown OnUpdateFailure value":      func(s *argonv1.AppSpec) { s.OnUpdateFailure = 9 },
	} {
		spec := dbSpec()
		change(spec)
		if _, err := client.Set[*argonv1.App](t.Context(), w.client, &client.Change{Name: "db", Fields: client.WholeSpec(), Spec: spec}); err == nil || !strings.Contains(resourcetest.Describe(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// UpdateVolume returns the result that the workload's agent reports for the new size.
func TestOnlineResizeResult(t *testing.T) {
	w, id := fixtureWithApp(t)
	for i, failure := range []string{"resize2fs: Permission denied", ""} {
		size := uint64(i+2) * 8 * resource.MiB
		result := make(chan error, 1)
		go func() {
			_, err := client.Set[*argonv1.Volume](t.Context(), w.client, &client.Change{Name: "data", Spec: &argonv1.VolumeSpec{SizeBytes: size}})
			result <- err
		}()
		_, err := w.env.Await(t.Context(), func(st *catalog.State) bool { return st.Volumes.Get(id).GetSizeBytes() == size })
		w.must(err)
		_, err = w.store.Machines.Update(t.Context(), "M", func(m *catalogv1.Machine) error {
			m.Status.DiskSizes = []*argonv1.DiskSize{{VolumeId: id, SizeBytes: size, Error: failure}}
			return nil
		})
		w.must(err)
		if err := <-result; (err == nil) != (failure == "") || err != nil && !strings.Contains(err.Error(), "online resize in app db failed: "+failure) {
			t.Errorf("UpdateVolume = %v, want the failure %q", err, failure)
		}
	}
}
