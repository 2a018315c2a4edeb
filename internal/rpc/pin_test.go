package rpc

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// replaceVolume renames a volume to "old", and gives its name to the volume "spare".
func (w *tenants) replaceVolume(name string) {
	w.root.ok("UpdateVolume", `{"name": %q, "newName": "old"}`, name)
	w.root.ok("UpdateVolume", `{"name": "spare", "newName": %q}`, name)
}

func (w *tenants) addVolume(name string) reply {
	return w.root.ok("CreateVolume", `{"name": %q, "sizeBytes": 1048576}`, name)
}

// gatedVolumes reports each volume that is connected, and waits for the result to return.
type gatedVolumes struct {
	fakeVolumes
	connecting chan string
	result     chan error
}

func (g *gatedVolumes) Connect(_ context.Context, id string) (resource.Connection, error) {
	g.connecting <- id
	return fakeConnection{}, <-g.result
}

func TestImportLeavesANamesakeAlone(t *testing.T) {
	w := newTenants(t)
	spare := w.addVolume("spare").get("id")
	gate := &gatedVolumes{connecting: make(chan string), result: make(chan error)}
	w.env.Volumes = gate
	type request = argonv1.ImportMachineRequest
	stream := opened(w.machines.ImportMachine(t.Context()))
	machine := &argonv1.Machine{Meta: &argonv1.Meta{Name: "m"}, Spec: &argonv1.MachineSpec{}}
	w.must(stream.Send(&request{Part: &argonv1.ImportMachineRequest_Machine{Machine: machine}}))
	for range 2 {
		file := &argonv1.ImportMachineRequest_File{Format: "raw"}
		w.must(stream.Send(&request{Part: &argonv1.ImportMachineRequest_File_{File: file}}))
		w.must(stream.Send(&request{Part: &argonv1.ImportMachineRequest_Data{Data: disk(resource.MiB)}}))
	}
	w.must(stream.CloseRequest())

	<-gate.connecting
	w.root.ok("DeleteVolume", `{"name": "m-2"}`)
	w.root.ok("UpdateVolume", `{"name": "spare", "newName": "m-2"}`)
	gate.result <- nil
	if <-gate.connecting == spare {
		t.Error("the import connected the volume that took the name of its second disk")
	}
	gate.result <- errors.New("no such volume")
	for err := error(nil); err == nil; {
		_, err = stream.Receive()
	}
	if v, err := w.store.Volumes.Get(t.Context(), spare); err != nil || v.GetRemoving() {
		t.Errorf("the failed import removed a volume that it did not create: %v", err)
	}
}

func TestPinnedOperationDetectsAReplacement(t *testing.T) {
	w := newTenants(t)
	w.addVolume("spare")
	read := w.addVolume("db")
	ctx := resource.Pin(t.Context(), catalog.KindVolume, &argonv1.Meta{Name: "db"})
	nothing := func(*catalog.State, *catalog.Txn) error { return nil }
	w.must(w.env.Update(ctx, nothing))
	w.replaceVolume("db")

	if err := w.env.Update(ctx, nothing); err == nil {
		t.Error("a later step ran on the replacement")
	}
	w.must(w.env.CleanUp(ctx, nothing))
	w.root.fails("was changed since", "DeleteVolume", `{"name": "db", "revision": %q}`, read.get("revision"))

	peer := w.root.in("")
	forwarder{self: "B"}.mark(ctx, peer.header)
	peer.fails("was replaced", "ExportVolume", `{"volume": "db", "format": "raw", "snapshot": "s"}`)
	peer.fails("was replaced", "ImportVolume", `{"header": {"name": "db"}}`)
	peer.ok("GetVolume", `{"name": "old"}`)
}

// A confirmation applies to the object about which the user was asked.
func TestClientPinsNamesAcrossCalls(t *testing.T) {
	w := newTenants(t)
	w.addVolume("db")
	w.addVolume("spare")
	w.must(w.snapshot("db", "monday"))
	socket := filepath.Join(t.TempDir(), "s")
	listener, err := net.Listen("unix", socket)
	w.must(err)
	server := httptest.Server{
		Listener: listener, Config: &http.Server{Handler: ForSocket(w.api.Handler()), Protocols: &http.Protocols{}},
	}
	server.Config.Protocols.SetUnencryptedHTTP2(true)
	server.Start()
	defer server.Close()
	c, err := client.Dial(client.Options{Socket: socket, PinNames: true})
	w.must(err)
	defer c.Close()

	_, err = call(t, c.Resources.DeleteResource, &argonv1.DeleteResourceRequest{Kind: "volume", Name: "db"})
	confirmed := &argonv1.DeleteResourceRequest{Kind: "volume", Name: "db", AcceptedLosses: client.DetailOf(err).GetLosses()}
	w.replaceVolume("db")
	_, err = call(t, c.Resources.DeleteResource, confirmed)
	wantError(t, err, connect.CodeAborted, "was replaced")
}

func TestApplyChecksTheRevisionOfAVolume(t *testing.T) {
	w := newTenants(t)
	w.addVolume("spare")
	revision := w.addVolume("db").get("revision")
	w.replaceVolume("db")
	files := strings.TrimRight(manifest("{kind: volume, name: db, sizeBytes: 2MiB}"), "}\n")
	const step = `{"resource": {"kind": "volume", "name": "db"}, "revision": %q}`
	w.root.fails("was changed since", "Apply", `%s, "steps": [`+step+`]}`, files, revision)
}

// pinsOf makes a call, and returns an actor that repeats the pins of the response.
func (a actor) pinsOf(method, request string) actor {
	method, request = expandStandardCall(method, request)
	a.t.Helper()
	url := a.server.URL + procedureNamed(method)
	req, _ := http.NewRequestWithContext(a.t.Context(), http.MethodPost, url, strings.NewReader(request))
	req.Header.Set("Content-Type", "application/json")
	res, err := a.Do(req)
	if err != nil {
		a.t.Fatal(err)
	}
	defer res.Body.Close()
	a.header = a.header.Clone()
	a.header[client.PinHeader] = res.Header.Values(client.PinHeader)
	return a
}

func TestClusterWideObjectsArePinned(t *testing.T) {
	w := newTenants(t)
	const x = `{"name": "x"}`
	for _, kind := range []string{"User", "Group", "Project"} {
		w.root.ok("Create"+kind, x)
		pinned := w.root.pinsOf("Get"+kind, x)
		w.root.ok("Delete"+kind, x)
		w.root.ok("Create"+kind, x)
		pinned.fails("was replaced", "Delete"+kind, x)
	}
	w.root.in("x").with(client.PinHeader, "project/x=old").fails("was replaced", "ListVolumes", "{}")

	tenant := w.member("editor", authz.Editor, "shop").pinsOf("GetProject", x)
	if pins := tenant.header.Values(client.PinHeader); len(pins) > 0 {
		t.Errorf("a tenant has learned %q", pins)
	}
}

func TestSnapshotsArePinned(t *testing.T) {
	w := newTenants(t)
	w.addVolume("db")
	w.root.ok("CreateMachine", `{"name": "m", "stopped": true, "spec": {"volumeIds": ["db"]}}`)
	w.must(w.snapshot("db", "s"))
	const ofVolume, ofMachine = `{"volume": "db", "name": "s"}`, `{"machine": "m", "name": "s"}`
	byVolume, byMachine := w.root.pinsOf("GetSnapshot", ofVolume), w.root.pinsOf("CreateSnapshot", ofMachine)
	byVolume.ok("GetSnapshot", ofVolume)
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Snapshots[0].Id++ })

	byMachine.fails("was replaced", "RollBack", ofMachine)
	byVolume.fails("was replaced", "RemoveSnapshot", ofVolume)
	byVolume.fails("was replaced", "CloneVolume", `{"name": "db", "snapshot": "s", "clone": "c"}`)
	byVolume.fails("was replaced", "CreateVolume", `{"name": "c", "snapshotVolume": "db", "snapshot": "s"}`)
	w.root.with(client.PinHeader, "machine/m=old").fails("was replaced", "CheckpointMachine", `{"name": "m"}`)
}

func TestWriteIsAdmittedAgainAfterItsProjectChanges(t *testing.T) {
	w := newTenants(t)
	w.root.in("shop").ok("CreateVolume", `{"name": "db", "sizeBytes": 1048576}`)
	var once sync.Once
	err := w.env.Update(resource.WithProject(t.Context(), "shop"), func(st *catalog.State, txn *catalog.Txn) error {
		once.Do(func() { w.root.ok("UpdateProject", `{"name": "shop", "spec": {"quota": {"storageBytes": 1048576}}}`) })
		v := proto.CloneOf(catalog.Named(&st.Volumes, "db"))
		v.SizeBytes *= 2
		txn.Put(v)
		return nil
	})
	var refusal *resource.Error
	if !errors.As(err, &refusal) || refusal.Detail.GetReason() != resource.ReasonQuotaExceeded {
		t.Errorf("got %v, want a refusal by the quota that was set before the commit", err)
	}
}
