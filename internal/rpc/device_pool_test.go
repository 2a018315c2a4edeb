package rpc

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
)

func TestDevicePoolGrants(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "shop")
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"]}}`)
	editor.fails("not allowed in project shop", "CreateMachine", newMachine, "a", `, "cpuset": "1"`)
	editor.fails("not allowed in project shop", "CreateMachine", newMachine, "a", `, "hugePageBytes": 2097152`)

	const spec, device = `{"pciIds": ["10de:2204"]}`, `, "devicePools": ["gpu"]`
	gpu := func(spec string) string { return resourceField("device-pool", `"name": "gpu"`, spec) }
	editor.fails("permission_denied", "CreateResource", "{%s}", gpu(spec))
	w.root.create("device-pool", "gpu", spec)
	editor.fails("has not granted", "CreateMachine", newMachine, "a", device)
	if res := editor.ok("ListResources", `{"kind": "device-pool"}`); res.has("gpu") {
		t.Errorf("the project sees a pool that it may not use: %s", res)
	}
	w.root.ok("UpdateResource", "{%s}", gpu(`{"projects": ["shop", "default"]}`))
	editor.ok("CreateMachine", newMachine, "a", device)
	if res := editor.ok("ListResources", `{"kind": "device-pool"}`); !res.has("gpu") || res.has("default") {
		t.Errorf("got %s, want the pool without its grants", res)
	}
	w.root.ok("UpdateResource", `{%s, "updateMask": "spec.projects"}`, gpu("{}"))
	editor.ok("UpdateMachine", `{"name": "a", "spec": {"cpus": 2}}`)
	editor.fails("has not granted", "UpdateMachine", `{"name": "a", "spec": {"devicePools": ["gpu", "gpu"]}}`)
	w.root.fails("used by machine", "DeleteResource", `{"kind": "device-pool", "name": "gpu"}`)
}

func TestInvalidSchedulingSettings(t *testing.T) {
	w := newTenants(t)
	for want, spec := range map[string]string{
		"start_order: invalid value": `"startOrder": 10001`,
		"start_delay: invalid value": `"startOrder": 1, "startDelay": "-1s"`,
		"requires a start order":     `"startDelay": "5s"`,
		"invalid label":              `"serverLabels": {"": "x"}`,
		"invalid CPU set":            `"cpuset": "0-2000000000"`,
		"invalid huge page size":     `"hugePageBytes": 4096`,
		"not a multiple":             `"hugePageBytes": 1073741824`,
		"not_found":                  `"devicePools": ["missing"]`,
		"checkpoints are not":        `"devicePools": ["gpu"], "checkpointInterval": "60s"`,
	} {
		w.root.fails(want, "CreateMachine", newMachine, "a", ", "+spec)
	}
	w.root.fails("only to virtual machines", "CreateApp", newApp, "a", `, "startOrder": 1`)
	for want, spec := range map[string]string{
		"one of pci_ids, usb_ids": ``,
		"pci_ids[0]":              `"pciIds": ["gpu"]`,
		"invalid location":        `"usbIds": ["0529:0001"], "locations": ["a/../x"]`,
		"not_found":               `"usbIds": ["0529:0001"], "projects": ["missing"]`,
	} {
		w.root.fails(want, "CreateResource", "{%s}", resourceField("device-pool", `"name": "p"`, "{"+spec+"}"))
	}
}

func TestErrorsDoNotRevealDevicePools(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "shop")
	w.root.create("device-pool", "hidden", `{"pciIds": ["10de:2204"]}`)
	for _, pool := range []string{"hidden", "missing"} {
		editor.fails("has not granted", "CreateMachine", `{"name": "a", "spec": {"devicePools": [%q]}}`, pool)
	}
}

func TestTenantSeesThatDevicePoolIsReady(t *testing.T) {
	w := newTenants(t)
	w.server("A", func(s *argonv1.Server) {
		s.Inventory = &argonv1.HostInventory{Devices: []*argonv1.HostDevice{{Address: "0000:01:00.0", Id: "10de:2204"}}}
	})
	w.root.create("device-pool", "gpu", `{"pciIds": ["10de:2204"], "projects": ["shop"]}`)
	if res := w.member("editor", authz.Editor, "shop").ok("ListResources", `{"kind": "device-pool"}`); res.has("no usable device") {
		t.Errorf("got %s, want a pool that is ready", res)
	}
}
