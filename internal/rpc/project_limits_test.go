package rpc

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestConcurrentImportsAreLimited(t *testing.T) {
	w := newTenants(t)
	w.env.Imports = &peerlimit.Counter{}
	w.env.Imports.Acquire("shop", 8, 8)
	editor := w.member("editor", authz.Editor, "shop")
	editor.fails("too many imports", "ImportImage", `{"header": {"name": "a"}}`)
	editor.fails("too many imports", "ImportVolume", `{"header": {"name": "a"}}`)
	editor.fails("too many imports", "ImportMachine", `{"machine": {"meta": {"name": "a"}}}`)
	w.env.Imports.Release("shop", 1)
	for range 2 { // The first import must release its place.
		editor.fails("at least one disk", "ImportMachine", `{"machine": {"meta": {"name": "a"}}}`)
	}
}

func TestConcurrentExportsAreLimited(t *testing.T) {
	w := newTenants(t)
	w.addVolume("db")
	w.env.Exports = &peerlimit.Counter{}
	w.env.Exports.Acquire("default", 8, 8)
	w.root.ok("CreateMachine", newMachine, "web", "")
	editor := w.member("editor", authz.Editor, "default")
	editor.fails("too many exports", "ExportVolume", `{"volume": "db", "format": "raw"}`)
	editor.fails("too many exports", "ExportMachine", `{"name": "web", "format": "raw"}`)
}

func TestTemporarySnapshotsCannotPileUp(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "default")
	editor.ok("CreateVolume", `{"name": "db", "sizeBytes": 1048576}`)
	editor.ok("CreateSnapshot", `{"volume": "db", "name": "export-1"}`)
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Snapshots[0].TemporaryFor = &argonv1.DaemonRun{ServerId: "A"} })
	w.root.ok("UpdateProject", `{"name": "default", "spec": {"quota": {"storageBytes": 1048576}}}`)
	editor.fails("is temporary", "RollBack", `{"volume": "db", "name": "export-1"}`)
	editor.fails("storage quota", "ExportVolume", `{"volume": "db", "format": "raw"}`)
}

// If both calls succeeded, the app would get a new, empty volume, outside the quota.
func TestVolumeRenameRacesWithMount(t *testing.T) {
	w := newTenants(t)
	const app = `{"name": "a", "spec": {"stopped": true, "volumes": [{"name": %q, "path": "/d", "sizeBytes": 67108864}],
		"template": {"container": {"imageId": "app"}}}}`
	editor := w.member("editor", authz.Editor, "shop")
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"quota": {"storageBytes": 134217728}}}`)
	editor.ok("CreateVolume", `{"name": "old", "sizeBytes": 67108864}`)
	editor.ok("CreateVolume", `{"name": "new", "sizeBytes": 67108864}`)
	editor.ok("CreateApp", app, "old")
	for range 50 {
		var renameErr, mountErr error
		var racing sync.WaitGroup
		racing.Go(func() { _, renameErr = editor.try("UpdateVolume", `{"name": "new", "newName": "renamed"}`) })
		racing.Go(func() { _, mountErr = editor.try("UpdateApp", app, "new") })
		switch racing.Wait(); {
		case (renameErr == nil) == (mountErr == nil):
			t.Fatalf("want exactly one success; rename: %v; mount: %v", renameErr, mountErr)
		case renameErr == nil:
			editor.ok("UpdateVolume", `{"name": "renamed", "newName": "new"}`)
		default:
			editor.ok("UpdateApp", app, "old")
		}
	}
}

func TestOversizedRecordCannotGrowButCanBeRemoved(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "default")
	w.addVolume("db")
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Meta.Labels = map[string]string{"a": strings.Repeat("x", 300<<10)} })
	const snapshot = `{"volume": "db", "name": "s", "labels": {"a": %q}}`
	editor.fails("limit 256 KiB", "CreateSnapshot", snapshot, strings.Repeat("x", 1000))
	editor.ok("DeleteVolume", `{"name": "db"}`)
}

func TestCallsInProgressAreLimited(t *testing.T) {
	w := newTenants(t)
	editor, files := w.member("editor", authz.Editor, "shop"), manifest("{kind: network, name: back}")
	w.api.requestMemory.Acquire("editor", memoryBudget-minCallCost, memoryBudget)
	for _, method := range []string{"PlanApply", "Apply", "CreateMachine", "SetCloudInit", "ConvertMachineDefinition"} {
		editor.fails("too many of your requests", method, "{}")
	}
	editor.ok("ListVolumes", "{}")
	selector := &argonv1.ListDocumentsRequest{Kind: "app", Selector: map[string]string{}}
	for i := range 100 {
		selector.Selector[fmt.Sprint(i)] = strings.Repeat("x", 4000)
	}
	editor.fails("too many of your requests", "WatchDocuments", `{"query": %s}`, protojson.Format(selector))
	w.member("other", authz.Editor, "shop").ok("PlanApply", "%s", files)
	w.api.requestMemory.Release("editor", minDocumentCost)
	for _, method := range []string{"PlanApply", "Apply", "PlanApply"} { // Each call must release its share.
		editor.ok(method, "%s", files)
	}
}

func TestResponsesCountTowardTheBudget(t *testing.T) {
	w := newTenants(t)
	viewer := w.member("viewer", authz.Viewer, "default")
	w.addVolume("db")
	w.updateVolume("db", func(v *catalogv1.Volume) { v.Meta.Labels = map[string]string{"a": strings.Repeat("x", 300<<10)} })
	w.api.requestMemory.Acquire("viewer", memoryBudget-2*minCallCost, memoryBudget)
	for _, method := range []string{"ListResources", "WatchResources"} {
		viewer.fails("too many of your requests", method, `{"kind": "volume"}`)
	}
	w.api.requestMemory.Release("viewer", 16*minCallCost)
	for range 10 { // Each call must release its share.
		viewer.ok("ListVolumes", "{}")
	}
}

// The view of an app has a copy of each instance, and must be charged before it is built.
func TestViewsCountTowardTheBudget(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "default")
	w.root.ok("CreateApp", `{"name": "big", "spec": {"stopped": true, "template": {"container": {"imageId": "app"}}}}`)
	st, err := w.env.CurrentState(t.Context())
	w.must(err)
	instance := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "1", Name: "big-1"}, Kind: record.KindContainer,
		InstanceOf: &argonv1.InstanceOf{AppId: catalog.Named(&st.Apps, "big").GetMeta().GetId(), App: "big", Number: 1},
		Spec:       &argonv1.MachineSpec{Container: &argonv1.Container{Arguments: make([]string, 400_000)}},
	}
	w.must(w.store.Machines.Create(t.Context(), instance))
	for i := range 4 {
		name := fmt.Sprint("v", i)
		w.addVolume(name)
		w.updateVolume(name, func(v *catalogv1.Volume) { v.Meta.Labels = map[string]string{"a": strings.Repeat("x", 200<<10)} })
	}
	w.api.requestMemory.Acquire("editor", memoryBudget-minDocumentCost, memoryBudget)
	editor.fails("too many of your requests", "StopApp", `{"name": "big"}`)
	editor.fails("too many of your requests", "ListResources", `{"kind": "app", "filter": {"meta.name": "none"}}`)
	editor.ok("ListResources", `{"kind": "volume", "filter": {"meta.name": "none"}}`)
	w.must(w.store.Machines.Delete(t.Context(), instance))
	editor.fails("too many of your requests", "PlanApply", "%s", manifest("{kind: network, name: back}"))
	w.api.requestMemory.Release("editor", minDocumentCost)
	for range 10 { // Each call must release its share.
		editor.ok("PlanApply", "%s", manifest("{kind: network, name: back}"))
	}
}

func TestMemberCannotUseVolumeOfFormerBus(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "default")
	w.addVolume("old")
	w.updateVolume("old", tenancy.MarkMessages)
	const mounts = `[{"name": "old", "path": "/d"}]`
	editor.fails("message bus", "CreateApp", `{"name": "x", "spec": {"template": {"container": {"imageId": "app"}}, "volumes": %s}}`, mounts)
	editor.fails("message bus", "CreateMachine", `{"name": "m", "stopped": true, "spec": {"volumeIds": ["old"]}}`)
	w.updateVolume("old", func(v *catalogv1.Volume) { v.Trust = argonv1.VolumeTrust_VOLUME_TRUST_UNTRUSTED }) // Attaching now leaves it unchanged.
	editor.fails("message bus", "CreateMachine", `{"name": "m", "stopped": true, "spec": {"volumeIds": ["old"]}}`)
	editor.fails("message bus", "CloneVolume", `{"name": "old", "clone": "copy"}`)
	w.root.ok("CloneVolume", `{"name": "old", "clone": "copy"}`)
	w.updateVolume("copy", func(v *catalogv1.Volume) { v.Base = nil }) // as after flattening
	editor.fails("message bus", "ExportVolume", `{"volume": "copy", "format": "raw"}`)
	editor.fails("message bus", "ExportVolume", `{"volume": "old", "format": "raw"}`)
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "rescue"}, Spec: &argonv1.MachineSpec{VolumeIds: []string{catalog.Named(&w.view.State().Volumes, "old").GetMeta().GetId()}},
	}))
	editor.fails("message bus", "ExportMachine", `{"name": "rescue", "format": "raw"}`)
}

func TestMemberCannotSupplyAReservedApp(t *testing.T) {
	w := newTenants(t)
	editor, admin := w.member("editor", authz.Editor, "shop"), w.root.in("shop")
	w.must(w.store.Images.Create(t.Context(), &catalogv1.Image{
		Meta: &argonv1.Meta{Name: "planted", Project: "shop"}, SourceFormat: string(image.App), Restricted: true,
	}))
	const agent = `{"name": "agent", "spec": {"volumes": [{"name": "state", "path": "/s", "sizeBytes": 1073741824}], "template": {"container":
		{"imageId": %q, "devices": [{"hostPath": "/dev/fuse"}]}}}}`
	admin.fails("a member of the project has added", "CreateApp", agent, "planted")
	admin.ok("CreateApp", agent, "app")
	editor.fails("a volume of an app with devices", "CreateVolume", `{"name": "state", "sizeBytes": 1073741824}`)
	w.root.ok("GrantRole", `{"user": "editor", "binding": {"role": %d, "project": "default"}}`, authz.Editor)
	editor.in("default").fails("message bus", "CreateVolume", `{"name": "bus-default", "labels": {"bus-data": ""}, "sizeBytes": 1073741824}`)
}

func TestMembersImagesAreRestricted(t *testing.T) {
	w := newTenants(t)
	for name, caller := range map[string]actor{"members": w.member("editor", authz.Editor, "shop"), "admins": w.root.in("shop")} {
		w.images = argonv1connect.NewImageServiceClient(caller, caller.server.URL)
		i, err := w.importImage(&argonv1.ImportImageRequest_Header{Name: name, Format: "raw"}, disk(resource.MiB))
		if err != nil || i.GetRestricted() != (name == "members") {
			t.Errorf("image %s: restricted = %t: %v", name, i.GetRestricted(), err)
		}
	}
}

func TestEachLogCountsTowardTheBudget(t *testing.T) {
	w := newTenants(t)
	w.env.Instances = loggingInstances{at: "a"}
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "1", Name: "web-1"}, Kind: record.KindContainer, Spec: &argonv1.MachineSpec{},
		InstanceOf: &argonv1.InstanceOf{AppId: "G", App: "web", Number: 1}, Assignment: &catalogv1.Assignment{ServerId: "A"},
	}))
	operator := w.member("operator", authz.Operator, "default")
	w.api.requestMemory.Acquire("operator", memoryBudget-minCallCost, memoryBudget)
	operator.fails("too many of your requests", "ReadAppLog", `{"name": "web"}`)
	w.api.requestMemory.Release("operator", 2*minCallCost)
	for range 10 { // Each call must release its share.
		operator.ok("ReadAppLog", `{"name": "web"}`)
	}
}

func TestLaterSourcesTakeOverTheCharge(t *testing.T) {
	const charged = maxCallCost / peer.RelayWindow
	b := &callBudget{api: &API{}, payer: "alice"}
	var releases []func()
	for range 2 * charged {
		release, err := b.ReserveSource()
		if err != nil {
			t.Fatal(err)
		}
		releases = append(releases, release)
	}
	for i, release := range releases {
		release()
		used := min(len(releases)-i-1, charged) * peer.RelayWindow
		if b.api.requestMemory.Acquire("alice", 0, used-1) || !b.api.requestMemory.Acquire("alice", 0, used) {
			t.Fatalf("after %d sources have ended, the charge is not %d", i+1, used)
		}
	}
}

func TestDocumentWatchesAreLimited(t *testing.T) {
	w := newTenants(t)
	viewer := w.member("viewer", authz.Viewer, "shop")
	w.api.watchers.Acquire("user viewer", resource.MaxWatches, resource.MaxWatches)
	viewer.fails("open watch streams", "WatchDocuments", "{}")
}

func TestOperatorCannotRevertToCheckpoint(t *testing.T) {
	w := newTenants(t)
	w.addRunningMachine("shop")
	w.member("operator", authz.Operator, "shop").fails("editor role", "ResumeMachine", `{"name": "web", "checkpoint": "c"}`)
}

// A client can stall the stream, and the daemon then keeps the whole picture.
func TestScreenshotCountsTowardTheBudget(t *testing.T) {
	w := newTenants(t)
	for name, serverID := range map[string]string{"local": "A", "remote": "B"} {
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: name, Name: name}, Assignment: &catalogv1.Assignment{ServerId: serverID},
		}))
	}
	operator := w.member("operator", authz.Operator, "default")
	w.api.requestMemory.Acquire("operator", memoryBudget-maxCallCost/2, memoryBudget)
	for _, name := range []string{"local", "remote"} {
		operator.fails("too many of your requests", "Screenshot", `{"name": %q}`, name)
	}
	w.api.requestMemory.Release("operator", maxCallCost/2)
	operator.ok("Screenshot", `{"name": "local"}`)
}
