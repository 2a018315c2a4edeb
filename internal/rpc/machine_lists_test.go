package rpc

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// disksOf returns the names of a machine's volumes, without pending detachments.
func (w *tenants) disksOf(machine string) string {
	var names []string
	st := w.view.State()
	for _, id := range record.DesiredDisks(catalog.Named(&st.Machines, machine)) {
		names = append(names, st.Volumes.Get(id).GetMeta().GetName())
	}
	return strings.Join(names, " ")
}

func TestApplyChangesDisksAndNICs(t *testing.T) {
	w := newTenants(t)
	w.addNetworks()
	for _, name := range []string{"a", "b"} {
		w.root.ok("CreateVolume", `{"name": %q, "sizeBytes": 1048576}`, name)
	}
	w.root.ok("CreateMachine", newMachine, "m", "")
	document := func(spec string) string { return manifest("{kind: machine, name: m, spec: {" + spec + "}}") }
	for _, step := range []struct{ spec, disks string }{
		{"firmware: uefi", "m m-firmware"},
		{"volumeIds: [a, b]", "m m-firmware a b"},
		{"volumeIds: [a, m-firmware]", "m m-firmware a"},
		{"volumeIds: []", "m m-firmware"},
		{"volumeIds: [a]", "m m-firmware a"},
		{"volumeIds: [b, a]", "m b a m-firmware"},
		{"volumeIds: [a], networks: [{networkId: net}, {networkId: lan}]", "m a m-firmware"},
		{"volumeIds: [b, m], networks: [{networkId: lan}]", "b m m-firmware"},
		{"volumeIds: [b]", "b m-firmware"},
		{"volumeIds: [m, m-firmware]", "m m-firmware"},
	} {
		w.root.ok("Apply", "%s", document(step.spec))
		if plan := w.root.ok("PlanApply", "%s", document(step.spec)); plan.has("steps") || w.disksOf("m") != step.disks {
			t.Errorf("%s: got the disks %q and then the plan %s, want %q", step.spec, w.disksOf("m"), plan, step.disks)
		}
	}
	if plan := w.root.ok("PlanApply", "%s", manifest("{kind: machine, name: m, diskBytes: 1MiB, spec: {volumeIds: [m]}}")); plan.has("steps") {
		t.Errorf("the size of a listed boot disk differs: %s", plan)
	}
	w.root.fails("is a disk of machine web", "PlanApply", "%s", document("volumeIds: [web]"))
	w.root.fails("specified twice", "PlanApply", "%s", document("volumeIds: [a, a]"))
	w.root.fails("last disk", "UpdateMachine", `{"name": "m", "detach": ["m"]}`)
	both := &client.Change{Name: "m", Fields: []string{"volume_ids"}, Devices: &client.Devices{Attach: []string{"a"}}}
	wantError(t, second(client.Set[*argonv1.Machine](t.Context(), w.client, both)), connect.CodeInvalidArgument, "not both")

	w.root.ok("UpdateMachine", `{"name": "m", "volumeIds": ["m-firmware", "m"]}`) // It stands for a CD.
	w.root.ok("StartMachine", `{"name": "m"}`)
	w.root.ok("UpdateMachine", `{"name": "m", "spec": {"firmware": "FIRMWARE_UEFI", "volumeIds": ["m", "a", "b"]}}`)
	w.root.fails("order of disks can only be changed while it is stopped", "PlanApply", "%s", document("volumeIds: [b, a]"))

	w.must(second(w.store.Machines.Update(t.Context(), w.root.ok("GetMachine", `{"name": "m"}`).get("id"), func(m *catalogv1.Machine) error {
		m.Assignment.ServerId = "A"
		return nil
	})))
	w.root.ok("UpdateMachine", `{"name": "m", "detach": ["a", "b"]}`) // The guest has yet to release them.
	w.root.fails("last disk", "UpdateMachine", `{"name": "m", "detach": ["m"]}`)
}

func TestInterruptedShareRemovalIncludesTheVolume(t *testing.T) {
	w := newTenants(t)
	w.changeServer("A", func(s *argonv1.Server) {
		record.SetCapability(s, record.CapContainers, true)
		record.SetCapability(s, record.CapNFSServer, true)
	})
	w.root.in("shop").ok("CreateShare", `{"name": "files"}`)
	ctx := resource.WithProject(resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin}), "shop")
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	var removal sync.WaitGroup
	defer removal.Wait()
	defer cancel()
	removal.Go(func() {
		_, _ = standard.For(w.env, shares.Kind()).DeleteResource(ctx, &argonv1.DeleteResourceRequest{Kind: "share", Name: "files", AcceptLoss: true})
	})
	st, err := w.env.Await(ctx, func(st *catalog.State) bool {
		return catalog.Named(&st.Apps, "files").GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING
	})
	w.must(err)
	if v := catalog.Named(&st.Volumes, "share-files"); v != nil && !v.GetRemoving() {
		t.Error("the share is being removed, but its volume is not")
	}
}

func TestApplyWithoutPlanMovesDisk(t *testing.T) {
	const machines = "{kind: machine, name: a, volumeIds: [%s]}\n---\n{kind: machine, name: b, %s}"
	w := newTenants(t)
	w.addNetworks()
	w.root.create("volume", "v", `{"sizeBytes": 1048576}`)
	w.root.ok("CreateMachine", newMachine, "a", "")
	w.root.ok("CreateMachine", newMachine, "b", "")
	w.root.attach("b", "v")
	w.root.fails("cpus", "Apply", "%s", manifest(fmt.Sprintf(machines, "v", "volumeIds: [], cpus: 999")))
	w.root.ok("Apply", "%s", manifest(fmt.Sprintf(machines, "v", "volumeIds: []")))
}
