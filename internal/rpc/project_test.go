package rpc

import (
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	netboot = `"model": {"boot": "BOOT_FROM_NETWORK"}, "bootUrl": "http://192.0.2.1/boot"`
	// newMachine and newApp take a name, and more fields of the spec with a leading comma.
	newMachine = `{"name": %q, "stopped": true, "diskBytes": 1048576, "spec": {` + netboot + `%s}}`
	newApp     = `{"name": %q, "spec": {"instances": 1, "template": {"container": {"imageId": "app"}%s}}}`
)

// addCanaries fills a project with objects whose names start with "canary". It returns their IDs by
// kind.
func (w *tenants) addCanaries(project string) map[string]string {
	root := w.root.in(project)
	ids := map[string]string{"image": catalog.NewID()}
	w.must(w.store.Images.Create(w.t.Context(), &catalogv1.Image{Meta: &argonv1.Meta{Id: ids["image"], Name: "canary", Project: record.ProjectKey(project)}, SourceFormat: string(image.App)}))
	ids["network"] = root.ok("CreateNetwork", `{"name": "canary", "spec": {"overlay": {"subnets": ["10.200.0.0/24"]}}}`).get("id")
	ids["machine"] = root.ok("CreateMachine", newMachine, "canary", `, "ports": [{"clusterPort": 8080, "guestPort": 80}], "networks": [{"networkId": "canary", "mac": "02:00:00:00:00:01"}]`).get("id")
	ids["volume"] = root.ok("CreateVolume", `{"name": "canary-data", "sizeBytes": 1048576}`).get("id")
	ids["secret"] = root.ok("CreateSecret", `{"name": "canary", "spec": {"value": "c2VjcmV0"}}`).get("id")
	ids["app"] = root.ok("CreateApp", newApp, "canary-app", "").get("id")
	root.ok("CreateSnapshot", `{"volume": "canary-data", "name": "canary"}`)
	root.ok("CreateFirewallRule", `{"name": "canary", "spec": {"networkId": "canary", "action": 1}}`)
	w.must(w.store.Events.Append(w.t.Context(), record.MachineEvent(w.view.State().Machines.Get(ids["machine"]), argonv1.Severity_SEVERITY_INFO, "machine-started", "started")))
	return ids
}

// TestProjectsLeakNothing calls every RPC with the names and IDs of another project's objects. Each
// response must be the same as for an object that does not exist.
func TestProjectsLeakNothing(t *testing.T) {
	for own, other := range map[string]string{"shop": "default", "default": "lab"} {
		t.Run(own, func(t *testing.T) {
			w := newTenants(t)
			ids, spy := w.addCanaries(other), w.member("spy", authz.Admin, own)
			keys := slices.AppendSeq([]string{"canary", "canary-app", "canary-data", other + "/canary"}, maps.Values(ids))
			probe := func(caller actor, procedure, key string) string {
				res, err := caller.try(path.Base(procedure), "%s", requestNaming(methodOf(procedure).Input(), key))
				return fmt.Sprint(res, err)
			}
			all := slices.DeleteFunc(slices.Sorted(maps.Keys(procedures())), func(p string) bool { return !takesProject(permissionOf(p)) })
			for _, procedure := range all {
				if got := probe(spy, procedure, "") + probe(spy.in(""), procedure, "") + probe(spy.in(other), procedure, ""); strings.Contains(got, "canary") {
					t.Errorf("%s leaks: %s", procedure, got)
				}
			}
			for _, procedure := range all {
				// A name alone creates a registry login, and the cursor of an event stream changes with every call.
				if name := path.Base(procedure); name == "WatchEvents" || requestNaming(methodOf(procedure).Input(), "") == "{}" {
					continue
				}
				for _, key := range keys {
					absent := key[:len(key)-3] + "000"
					rename := strings.NewReplacer(absent, key, strings.ToLower(absent), strings.ToLower(key)) // Host names are normalized.
					if got, want := probe(spy, procedure, key), rename.Replace(probe(spy, procedure, absent)); got != want {
						t.Errorf("%s of %s:\ngot  %s\nwant %s", procedure, key, got, want)
					}
				}
			}
			spy.probeStandardMethods(other, keys)
			if owner := w.member("owner", authz.Viewer, other); !owner.ok("WatchCluster", "{}").has("canary") || !owner.ok("ListEvents", "{}").has("canary") {
				t.Error("a member of the project does not see its objects")
			}
		})
	}
}

// requestNaming returns a request in which every field that names an object is set to key.
func requestNaming(input protoreflect.MessageDescriptor, key string) string {
	var fields []string
	for _, name := range []protoreflect.Name{"name", "name_prefix", "volume", "machine", "network", "from", "bookmark"} {
		switch f := input.Fields().ByName(name); {
		case f != nil && f.Kind() == protoreflect.StringKind:
			fields = append(fields, fmt.Sprintf("%q: %q", name, key))
		case f != nil && f.Kind() == protoreflect.BoolKind:
			fields = append(fields, fmt.Sprintf("%q: true", name))
		}
	}
	return "{" + strings.Join(fields, ", ") + "}"
}

func TestOtherProjectsCannotBeAttached(t *testing.T) {
	w := newTenants(t)
	ids, shop := w.addCanaries("default"), w.root.in("shop") // Not even a cluster admin can cross projects.
	shop.ok("CreateMachine", newMachine, "web", `, "networks": [{"networkId": "default"}]`)
	for _, c := range []struct{ kind, name, rpc, body string }{
		{"volume", "canary-data", "CreateMachine", `{"name": "x", "spec": {"volumeIds": [%q]}}`},
		{"volume", "canary-data", "UpdateMachine", `{"name": "web", "volumeIds": [%q]}`},
		{"volume", "canary-data", "CreateVolume", `{"name": "x", "snapshotVolume": %q, "snapshot": "canary"}`},
		{"image", "canary", "CreateMachine", `{"name": "x", "image": %q}`},
		{"image", "canary", "CreateVolume", `{"name": "x", "image": %q}`},
		{"image", "canary", "UpdateMachine", `{"name": "web", "cd": %q}`},
		{"image", "canary", "CreateApp", `{"name": "x", "spec": {"template": {"container": {"imageId": %q}}}}`},
		{"secret", "canary", "CreateApp", `{"name": "x", "spec": {"template": {"container": {"imageId": "app", "secrets": [{"name": %q}]}}}}`},
		{"network", "canary", "CreateApp", fmt.Sprintf(newApp, "x", `, "networks": [{"networkId": %q}]`)},
		{"network", "canary", "CreateMachine", fmt.Sprintf(newMachine, "x", `, "networks": [{"networkId": %q}]`)},
		{"network", "canary", "UpdateMachine", `{"name": "web", "networks": [{"networkId": %q}]}`},
		{"network", "canary", "CreateFirewallRule", `{"name": "x", "spec": {"networkId": %q, "action": 1}}`},
		{"machine", "canary", "CreateFirewallRule", `{"name": "x", "spec": {"networkId": "default", "action": 1, "from": [{"machineId": %q}]}}`},
	} {
		shop.fails("not_found", c.rpc, c.body, c.name)
		shop.fails("not_found", c.rpc, c.body, ids[c.kind])
	}
	// Ports, MAC addresses and subnets are unique across projects, even between namesakes.
	shop.fails("by another project", "CreateMachine", newMachine, "canary", `, "ports": [{"clusterPort": 8080, "guestPort": 80}]`)
	shop.fails("another project has", "CreateMachine", newMachine, "canary", `, "networks": [{"mac": "02:00:00:00:00:01"}]`)
	shop.fails("of another project", "CreateNetwork", `{"name": "x", "spec": {"overlay": {"subnets": ["10.200.0.0/24"]}}}`)
	shop.ok("CreateMachine", newMachine, "canary", "")
}

func TestQuotas(t *testing.T) {
	w := newTenants(t)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": [1], "quota": {"cpus": 3, "memoryBytes": 2147483648, "storageBytes": 6291456}}}`)
	editor := w.member("editor", authz.Editor, "shop")
	editor.ok("CreateMachine", newMachine, "web", `, "cpus": 2`)
	editor.fails("vCPU quota exceeded: 2 requested, for a total of 4 (limit 3)", "CreateMachine", newMachine, "x", `, "cpus": 2`)
	editor.fails("memory quota", "UpdateMachine", `{"name": "web", "spec": {"memoryBytes": 3221225472}}`)
	editor.fails("vCPU quota", "CreateApp", `{"name": "x", "spec": {"instances": 2, "template": {"container": {"imageId": "app"}}}}`)
	editor.fails("storage quota", "CreateApp", `{"name": "x", "spec": {"instances": 1, "volumes": [{"name": "x", "path": "/x"}], "template": {"container": {"imageId": "app"}}}}`)
	editor.fails("storage quota", "ImportImage", `{"header": {"name": "x", "sizeBytes": 1073741824}}`)

	var racing sync.WaitGroup
	var created atomic.Int32
	for i := range 12 {
		racing.Go(func() {
			if _, err := editor.try("CreateVolume", `{"name": "v%d", "sizeBytes": 1048576}`, i); err == nil {
				created.Add(1)
			}
		})
	}
	if racing.Wait(); created.Load() != 5 {
		t.Errorf("%d concurrent calls shared the last 5 MiB", created.Load())
	}
	editor.fails("storage quota", "UpdateVolume", `{"name": "web", "sizeBytes": 2097152}`)
	editor.fails("storage quota", "CreateSnapshot", `{"volume": "web", "name": "x"}`)

	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"quota": {"cpus": 0}}}`)
	editor.ok("UpdateMachine", `{"name": "web", "spec": {"cpus": 1}}`) // A project over its quota can shrink.
}

// An app's volume can be created while the app is changed to reserve another one. If that exchange were free, a
// tenant could repeat it, and gain the volume's size each time.
func TestReservationCannotBeExchangedOverQuota(t *testing.T) {
	w := newTenants(t)
	const quota = `{"name": "shop", "spec": {"quota": {"storageBytes": %d}}}`
	const app = `{"name": "a", "spec": {"stopped": true, "volumes": [{"name": %q, "path": "/d", "sizeBytes": 67108864}],
		"template": {"container": {"imageId": "app"}}}}`
	editor := w.member("editor", authz.Editor, "shop")
	w.root.ok("UpdateProject", quota, 128<<20)
	editor.ok("CreateVolume", `{"name": "existing", "sizeBytes": 67108864}`)
	editor.ok("CreateApp", app, "first")
	editor.ok("UpdateApp", app, "second")
	w.root.ok("UpdateProject", quota, 32<<20)
	editor.fails("storage quota", "UpdateApp", app, "third")
	editor.fails("for a total of 128 MiB", "CreateVolume", `{"name": "second", "sizeBytes": 67108864}`)
	editor.ok("UpdateApp", `{"name": "a", "spec": {"stopped": false}}`)
	editor.ok("UpdateApp", app, "existing")
}

func TestHostAccess(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Admin, "shop")
	for _, c := range []struct{ feature, rpc, body string }{
		{"LOW_PORTS", "CreateApp", fmt.Sprintf(newApp, "a", `, "ports": [{"clusterPort": 443, "guestPort": 443}]`)},
		{"CAPABILITIES", "CreateApp", `{"name": "b", "spec": {"template": {"container": {"imageId": "app", "capabilities": ["SYS_PTRACE"]}}}}`},
		{"EMULATION", "CreateMachine", fmt.Sprintf(newMachine, "c", "")},
	} {
		editor.fails("not allowed in project shop", c.rpc, "%s", c.body)
		w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_%s"]}}`, c.feature)
		editor.ok(c.rpc, "%s", c.body)
	}
	w.root.ok("UpdateProject", `{"name": "shop", "updateMask": "spec.hostAccess"}`)
	editor.fails("without emulation", "StartMachine", `{"name": "c"}`)
	w.changeServer("B", func(s *argonv1.Server) { s.Acceleration = argonv1.Acceleration_ACCELERATION_KVM })
	editor.fails("needs emulation", "CreateMachine", newMachine, "d", `, "acceleration": "ACCELERATION_TCG"`)
	editor.fails("needs nested virtualization", "UpdateMachine",
		`{"name": "c", "spec": {"model": {"cpuType": "host-nested"}}}`)
	editor.ok("StartMachine", `{"name": "c"}`)

	const adminOnly = "only a cluster admin"
	editor.fails(adminOnly, "CreateNetwork", `{"name": "x", "spec": {"bridged": {"bridge": "br0"}}}`)
	editor.fails(adminOnly, "CreateNetwork", `{"name": "x", "spec": {"overlay": {"subnets": ["192.0.2.0/24"]}}}`)
	editor.fails(adminOnly, "CreateVolume", `{"name": "x", "image": "app", "trust": true}`)
	editor.fails(adminOnly, "CreateApp", `{"name": "x", "spec": {"template": {"container": {"bus": true}}}}`)
	editor.ok("CreateNetwork", `{"name": "x"}`)

	editor.fails("needs port 8200 on ::1", "CreateApp", newApp, "x", `, "ports": [{"clusterPort": 8200, "guestPort": 80, "address": "::1"}]`)
	var ports []string
	for i := range tenancy.MaxPublishedPorts { // App "a" already has one.
		ports = append(ports, fmt.Sprintf(`{"clusterPort": %d, "guestPort": %[1]d}`, 20000+i))
	}
	editor.fails(adminOnly, "CreateApp", newApp, "x", `, "ports": [`+strings.Join(ports, ",")+"]")

	const withOptions = `{"name": "x", "spec": {"template": {"container": {"imageId": "app", %s}}}}`
	editor.fails(adminOnly, "CreateApp", withOptions, `"devices": [{"hostPath": "/dev/sda"}]`)
	editor.fails("needs sysctl", "CreateApp", withOptions, `"sysctls": {"net.ipv4.tcp_rmem": "1 2 3"}`)
	editor.fails("needs ulimit", "CreateApp", withOptions, `"ulimits": [{"name": "rtprio", "hard": 99}]`)
	editor.ok("CreateApp", withOptions, `"dropCapabilities": ["ALL"], "capabilities": ["CHOWN"], "sysctls": {"net.core.somaxconn": "511"}`)
}

func TestUserModeNetworkingNeedsAGrant(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "shop")
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"]}}`)
	w.changeServer("A", func(s *argonv1.Server) { record.SetCapability(s, record.CapNetworks, true) })
	const twoNICs = `, "networks": [{"networkId": "default"}, {"networkId": "user"}]`
	editor.ok("CreateMachine", newMachine, "m", "")
	editor.fails("needs user-mode networking", "CreateMachine", newMachine, "n", twoNICs)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION", "HOST_ACCESS_HOST_NETWORK"]}}`)
	editor.ok("CreateMachine", newMachine, "n", twoNICs)
}

func TestSharedBridgedNetwork(t *testing.T) {
	w := newTenants(t)
	w.changeServer("A", func(s *argonv1.Server) { s.Bridges = []string{"br0"} })
	const nic = `, "networks": [{"networkId": "lan"}]`
	w.root.ok("CreateNetwork", `{"name": "lan", "spec": {"bridged": {"bridge": "br0"}}}`)
	w.root.ok("CreateMachine", newMachine, "canary", nic)
	editor := w.member("editor", authz.Editor, "shop")
	editor.fails("not_found", "CreateMachine", newMachine, "a", nic)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"networkIds": ["lan"], "hostAccess": [1], "quota": {"ips": 1}}}`)
	editor.ok("CreateMachine", newMachine, "a", nic)
	editor.fails("IP quota", "CreateMachine", newMachine, "b", nic)
	if res := editor.ok("GetNetwork", `{"name": "lan"}`); res.has("canary") || strings.Count(string(res), `"mac"`) != 1 {
		t.Errorf("the network lists another project's machine: %s", res)
	}
	editor.fails("shared by another project", "DeleteNetwork", `{"name": "lan"}`)
	editor.fails("shared by another project", "CreateFirewallRule", `{"name": "r", "spec": {"networkId": "lan", "action": 2}}`)
	w.root.fails("used by project shop", "DeleteNetwork", `{"name": "lan"}`)
	w.root.fails("shared with other projects", "UpdateNetwork", `{"name": "lan", "newName": "x"}`)
	w.root.fails("still has workloads", "UpdateProject", `{"name": "shop", "updateMask": "spec.networkIds"}`)
}

func TestRemovedProjectLeavesNothingToItsNamesake(t *testing.T) {
	w := newTenants(t)
	former := w.member("former", authz.Admin, "shop")
	former.ok("CreateSecret", `{"name": "canary", "spec": {"value": "c2VjcmV0"}}`)
	w.root.fails("not empty: remove image app; secret canary", "DeleteProject", `{"name": "shop"}`)
	former.ok("DeleteSecret", `{"name": "canary"}`)
	former.ok("DeleteImage", `{"name": "app"}`)
	w.root.ok("DeleteProject", `{"name": "shop"}`)
	w.root.in("shop").fails(`project "shop" does not exist`, "ListMachines", "{}")
	w.root.ok("CreateProject", `{"name": "shop"}`)
	former.fails("has no role", "ListMachines", "{}")
	if res := w.member("next", authz.Admin, "shop").ok("ListEvents", `{"kind": "audit"}`); res.has("canary") {
		t.Errorf("the new project reads the old audit log: %s", res)
	}
}

func TestHostileAppTemplates(t *testing.T) {
	w := newTenants(t)
	editor := w.member("editor", authz.Editor, "shop")
	w.root.in("lab").ok("CreateMachine", newMachine, "victim", `, "networks": [{"networkId": "default", "mac": "52:54:00:00:00:09"}]`)
	for _, c := range []struct{ nic, want string }{
		{`, "addresses": ["127.0.0.1"]`, "not in network default"},
		{`, "addresses": ["junk"]`, "invalid IP address"},
		{`, "mac": "52:54:00:00:00:09"`, "has MAC address"},
		{`}, {"networkId": "default"`, "twice"},
	} {
		editor.fails(c.want, "CreateApp", newApp, "x", `, "networks": [{"networkId": "default"`+c.nic+`}]`)
	}
	const port = `, "ports": [{"clusterPort": 8080, "guestPort": 80}]`
	const job = `{"name": "job", "spec": {"job": {"tasks": 1, "schedule": %q}, "template": {"container": {"imageId": "app"}` + port + `}}}`
	editor.fails("invalid cron schedule", "CreateApp", job, "TZ=x")
	editor.ok("CreateApp", job, "0 0 1 1 *")
	w.root.in("lab").fails("published by another project", "CreateApp", newApp, "x", port)
	editor.fails("limit 64 MiB", "CreateApp", `{"name": "x", "spec": {"instances": 9000, "template": {"container": {"imageId": "app", "environment": ["A=%s"]}}}}`, strings.Repeat("a", 20_000))
}

func TestEditorsCannotCaptureAddresses(t *testing.T) {
	w := newTenants(t)
	w.changeServer("A", func(s *argonv1.Server) {
		s.Bridges, s.HostAddresses = []string{"br0"}, []string{"10.128.255.1/16", "192.0.2.2/24"}
	})
	w.root.ok("CreateNetwork", `{"name": "lan", "spec": {"bridged": {"bridge": "br0", "subnets": ["192.0.2.0/24"], "range": "192.0.2.100-192.0.2.150"}}}`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"networkIds": ["lan"], "hostAccess": [1]}}`)
	editor := w.member("editor", authz.Editor, "shop")
	editor.fails("only a cluster admin", "CreateNetwork", `{"name": "x", "spec": {"overlay": {"subnets": ["10.200.0.0/24"]}}}`)
	if res := editor.ok("CreateNetwork", `{"name": "x"}`); !res.has("10.129.0.0/20") {
		t.Errorf("the subnet is not the first one outside the servers' LAN: %s", res)
	}
	editor.ok("CreateMachine", newMachine, "web", "")
	const floating = `{"name": "x", "spec": {"networkId": "lan", "ips": [%q], "to": {"machineId": "web"}}}`
	editor.fails("only a cluster admin", "CreateFloatingIP", floating, "10.128.255.254")
	editor.ok("CreateFloatingIP", floating, "192.0.2.50")
}

func TestQuotaReservesScheduledCheckpoints(t *testing.T) {
	w := newTenants(t)
	// The quota would suffice for two checkpoints if the saved memory had no overhead.
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"quota": {"storageBytes": %d}}}`, 260<<20)
	w.root.in("shop").fails("storage quota", "CreateMachine", newMachine, "web", `, "memoryBytes": 134217728, "checkpointInterval": "3600s", "checkpointsKept": 1`)
}

func TestAppCannotOutgrowTheServers(t *testing.T) {
	w := newTenants(t)
	shop := w.root.in("shop")
	id := shop.ok("CreateApp", newApp, "web", "").get("id")
	w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "web-1", Project: "shop"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: id, App: "web", Number: 1},
		Spec:       &argonv1.MachineSpec{MemoryBytes: 256 << 20, Container: &argonv1.Container{}},
		Run:        &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
		Assignment: &catalogv1.Assignment{ServerId: "A", Epoch: 1}, Status: &catalogv1.MachineStatus{State: argonv1.MachineState_MACHINE_STATE_RUNNING, Epoch: 1},
	}))
	shop.fails("resource_exhausted", "UpdateApp", newApp, "web", `, "memoryBytes": 1099511627776`)
	shop.ok("UpdateApp", newApp, "web", `, "memoryBytes": 536870912`)
}

func TestAppRecordsRequiredGrants(t *testing.T) {
	w := newTenants(t)
	editor, admin := w.member("editor", authz.Editor, "shop"), w.root.in("shop")
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_LOW_PORTS"]}}`)
	const port = `, "ports": [{"clusterPort": 443, "guestPort": 443}]`
	for i, step := range []struct{ got, want bool }{
		{editor.ok("CreateApp", newApp, "a", port).has("LOW_PORTS"), true},
		{admin.ok("UpdateApp", newApp, "a", port+`, "cpus": 1`).has("LOW_PORTS"), true},
		{editor.ok("UpdateApp", `{"name": "a", "updateMask": "spec.template.ports"}`).has("LOW_PORTS"), false},
		{admin.ok("UpdateApp", newApp, "a", port).has("LOW_PORTS"), false},
		{editor.ok("UpdateApp", newApp, "a", port+`, "cpus": 1`).has("LOW_PORTS"), false},
	} {
		if step.got != step.want {
			t.Errorf("step %d: requires the grant = %v, want %v", i, step.got, step.want)
		}
	}
}

func TestSystemUUIDIsUniqueInItsProject(t *testing.T) {
	w := newTenants(t)
	const id = "8C5F7C1E-3B52-4D0A-9F11-0123456789AB"
	const set = `{"name": %q, "spec": {"systemUuid": %q}, "updateMask": "spec.systemUuid"}`
	shop, spec := w.root.in("shop"), fmt.Sprintf(`, "systemUuid": %q`, id)
	shop.ok("CreateMachine", newMachine, "a", spec)
	shop.fails("machine a has the same system UUID", "CreateMachine", newMachine, "b", spec)
	shop.ok("CreateMachine", newMachine, "b", "")
	shop.fails("machine a has the same system UUID", "UpdateMachine", set, "b", strings.ToLower(id))
	shop.ok("UpdateMachine", set, "a", strings.ToLower(id))

	lab := w.root.in("lab")
	lab.ok("CreateMachine", newMachine, "b", "")
	lab.ok("CreateMachine", newMachine, "a", "")
	var overtake sync.Once
	err := w.env.Update(resource.WithProject(t.Context(), "lab"), func(st *catalog.State, txn *catalog.Txn) error {
		overtake.Do(func() { lab.ok("UpdateMachine", set, "a", id) })
		m := proto.CloneOf(catalog.Named(&st.Machines, "b"))
		m.Spec.SystemUuid = id
		txn.PutUnchecked(m, m)
		return nil
	})
	if refusal, ok := errors.AsType[*resource.Error](err); !ok || refusal.Detail.GetReason() != resource.ReasonInUse {
		t.Errorf("a concurrent write of the same UUID: got %v, want a refusal", err)
	}
}

func TestSetMachineVersion(t *testing.T) {
	w := newTenants(t)
	w.changeServer("A", func(s *argonv1.Server) { s.Qemu = &argonv1.QemuSupport{MachineVersions: []string{"9.2", "7.2", "2.9"}} })
	w.root.ok("CreateMachine", newMachine, "m", "")
	const set = `{"name": "m", "machineVersion": %q, "updateMask": "spec.machineVersion"}`
	for version, problem := range map[string]string{"2.9": "7.2 or later", "7.2,x=y": "invalid", "10.0": "no server"} {
		w.root.fails(problem, "UpdateMachine", set, version)
	}
	for _, version := range []string{"7.2", ""} {
		if got := w.root.ok("UpdateMachine", set, version).get("machineVersion"); got != version {
			t.Errorf("got version %q, want %q", got, version)
		}
	}
}

func TestMachineCannotStartWithWithdrawnGrant(t *testing.T) {
	w := newTenants(t)
	editor, admin := w.member("editor", authz.Editor, "shop"), w.root.in("shop")
	const grants, port = `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"%s]}}`, `, "ports": [{"clusterPort": %d, "guestPort": 1}]`
	w.root.ok("UpdateProject", grants, `, "HOST_ACCESS_LOW_PORTS"`)
	editor.ok("CreateMachine", newMachine, "own", fmt.Sprintf(port, 443))
	admin.ok("CreateMachine", newMachine, "given", fmt.Sprintf(port, 444))
	w.root.ok("UpdateProject", grants, "")
	w.runAllOn("A")
	editor.fails("port 443", "RestartMachine", `{"name": "own"}`)
	editor.ok("RestartMachine", `{"name": "given"}`)
	editor.ok("StopMachine", `{"name": "own"}`)
	editor.ok("StopMachine", `{"name": "given"}`)
	editor.fails("port 443", "StartMachine", `{"name": "own"}`)
	editor.ok("StartMachine", `{"name": "given"}`)
	admin.ok("StartMachine", `{"name": "own"}`)
}

func TestAppWithoutInstancesKeepsBridgedAddress(t *testing.T) {
	w := newTenants(t)
	w.changeServer("A", func(s *argonv1.Server) { s.Bridges = []string{"br0"} })
	const lan, nic = `{"name": "lan", "spec": {"bridged": {%s}}}`, `, "networks": [{"networkId": "lan", %q: [%q]}]`
	w.root.ok("CreateNetwork", lan, `"bridge": "br0", "subnets": ["192.0.2.0/24"], "range": "192.0.2.10-192.0.2.50"`)
	w.root.ok("CreateApp", newApp, "a", fmt.Sprintf(nic, "addresses", "192.0.2.40"))
	w.root.ok("CreateApp", newApp, "b", fmt.Sprintf(nic, "addresses", "192.0.2.60"))
	w.root.fails("app a", "UpdateNetwork", lan, `"range": "192.0.2.10-192.0.2.30"`)
	w.root.fails("app b", "UpdateNetwork", lan, `"gateway": "192.0.2.60"`)
	w.root.fails("app a", "CreateMachine", newMachine, "m", fmt.Sprintf(nic, "allowedIps", "192.0.2.40"))
	w.root.ok("UpdateNetwork", lan, `"range": "192.0.2.10-192.0.2.40"`)
	w.root.ok("CreateMachine", newMachine, "m", "")
	const floating = `{"name": "x", "spec": {"networkId": "lan", "ips": ["192.0.2.60"], "to": {"machineId": "m"}}}`
	w.root.fails("app b", "CreateFloatingIP", floating)
}
