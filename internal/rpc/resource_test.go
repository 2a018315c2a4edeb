package rpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/kinds"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file is the conformance suite of the standard methods. It runs for every kind.

// kindSample holds specs of one kind in JSON: two valid ones, and invalid ones with a part of their errors.
type kindSample struct {
	first, second string
	// other is for a second resource, if first has unique values.
	other   string
	invalid map[string]string
	// settles is set if a creation waits for the cluster, so that its status differs from that of a dry run.
	settles bool
}

func machineSample(fields string) string {
	return `{` + fields + `, "image": "disk", "diskBytes": 1048576, "storage": {"store": "mirror"}, "stopped": true, "memoryBytes": 16777216,
		"networks": [{"mac": "02:00:00:00:00:01"}], "firmware": 1, "onFailure": 1, "checkpointsKept": 1, "stopTimeout": "1s"}`
}

func appSample(fields string) string {
	return `{` + fields + `, "template": {"memoryBytes": 16777216, "networks": [{"networkId": "net"}], "stopTimeout": "1s",
		"container": {"imageId": "app"}}}`
}

var kindSamples = map[string]kindSample{
	"backup-policy": {
		first:  `{"target": "nas", "schedule": "@yearly", "projects": ["shop"]}`,
		second: `{"target": "nas", "schedule": "@daily", "keep": {"last": 3}}`,
		invalid: map[string]string{
			`{"schedule": "often"}`:                       "often",
			`{"schedule": "@daily", "target": "none"}`:    `"none" does not exist`,
			`{"schedule": "@daily", "projects": [""]}`:    `"" does not exist`,
			`{"schedule": "@daily", "bytesPerSecond": 1}`: "too low",
		},
	},
	"network": {
		first:   `{"overlay": {"subnets": ["10.1.0.0/24"], "encrypted": false}}`,
		second:  `{"overlay": {"subnets": ["10.1.0.0/24"], "encrypted": false, "mtu": 1300}}`,
		other:   `{}`,
		invalid: map[string]string{`{"overlay": {"mtu": 1}}`: "1280", `{"overlay": {"subnets": ["x"]}}`: "subnet"},
	},
	"firewall-rule": {
		first:  `{"networkId": "net", "priority": 5, "action": 1, "to": [{"machineId": "web"}]}`,
		second: `{"networkId": "net", "priority": 6, "action": 2}`,
		other:  `{"networkId": "net", "action": 2}`,
		invalid: map[string]string{
			`{"networkId": "net"}`:                                         "action",
			`{"networkId": "none", "action": 1}`:                           `"none" does not exist`,
			`{"networkId": "net", "action": 1, "to": [{"label": "x"}]}`:    "such as role=app",
			`{"networkId": "net", "action": 1, "to": [{"machineId": ""}]}`: `"" does not exist`,
		},
	},
	"floating-ip": {
		first:  `{"networkId": "lan", "ips": ["192.0.2.5"], "to": {"machineId": "web", "ports": [{"port": 1}]}}`,
		second: `{"networkId": "lan", "ips": ["192.0.2.5"], "to": {"machineId": "web", "ports": [{"port": 2}]}}`,
		other:  `{"networkId": "lan", "ips": ["192.0.2.6"], "to": {"machineId": "web", "ports": [{"port": 3}]}}`,
		invalid: map[string]string{
			`{"networkId": "lan"}`:                       "one unused IP address",
			`{"networkId": "lan", "ips": ["192.0.2.5"]}`: "a target machine is required",
		},
	},
	"route": {
		first:  `{"host": "a.example.com", "machine": "web", "port": 80}`,
		second: `{"host": "*.example.com", "pathPrefix": "/api", "machine": "web", "port": 81, "allowedSources": ["::1/128"]}`,
		other:  `{"host": "a.example.com", "pathPrefix": "/b", "machine": "web", "port": 80}`,
		invalid: map[string]string{
			`{"host": "a.com", "port": 1}`:                                                 "one of app, machine",
			`{"host": "a.com", "machine": "web"}`:                                          "port",
			`{"host": "a.com", "app": "none", "port": 1}`:                                  `app "none" does not exist`,
			`{"host": "192.0.2.1", "machine": "web", "port": 1}`:                           "invalid host",
			`{"host": "*.argon.internal", "machine": "web", "port": 1}`:                    "invalid host",
			`{"host": "a.com", "machine": "web", "port": 1, "pathPrefix": "a"}`:            "path_prefix",
			`{"host": "a.com", "machine": "web", "port": 1, "allowedSources": ["::1/64"]}`: "invalid allowed source",
		},
	},
	"domain": {
		first:  `{"projects": ["shop"]}`,
		second: `{"clusterCa": true}`,
		invalid: map[string]string{
			`{"clusterCa": true, "dnsProvider": "duckdns"}`:                 "only one of",
			`{"dnsProvider": "other"}`:                                      "dns_provider",
			`{"dnsProvider": "duckdns", "dnsCredentials": "{\"token\":1}"}`: "with the strings api_token",
			`{"dnsResolvers": ["192.0.2.1"]}`:                               "need a DNS provider",
			`{"certificatePem": "text"}`:                                    "invalid certificate or key",
			`{"keyPem": "text"}`:                                            "needs a certificate",
		},
	},
	"notifier": {
		first:   `{"smtpServer": "mail:25", "from": "a@b", "to": ["c@d"], "delay": "30s"}`,
		second:  `{"smtpServer": "mail:587", "from": "a@b", "to": ["e@f"], "delay": "0s"}`,
		invalid: map[string]string{`{}`: "either a webhook", `{"delay": "-1s"}`: "delay", `{"secret": "a\nb"}`: "secret"},
	},
	"project": {
		first:   `{"quota": {"cpus": 1}, "networkIds": ["lan"]}`,
		second:  `{"hostAccess": [1]}`,
		invalid: map[string]string{`{"hostAccess": [0]}`: "host_access", `{"networkIds": ["net"]}`: "cannot share"},
	},
	"user": {
		first:   `{"roles": [{"role": 1, "project": "shop"}]}`,
		second:  `{"disabled": true}`,
		invalid: map[string]string{`{"groups": ["none"]}`: `"none" does not exist`, `{"displayName": "\n"}`: "display_name"},
	},
	"volume": {
		first:   `{"sizeBytes": 1048576, "replicas": 1, "storage": {"store": "mirror"}}`,
		second:  `{"sizeBytes": 1048576, "replicas": 2, "storage": {"store": "mirror"}}`,
		invalid: map[string]string{`{"sizeBytes": 1048577}`: "multiple of 1 MiB", `{"sizeBytes": 1048576, "replicas": 4}`: "replica count"},
		settles: true,
	},
	"machine": {
		first: machineSample(`"cpus": 1, "replicas": 1`), second: machineSample(`"cpus": 2, "replicas": 2`), other: `{"image": "disk", "stopped": true}`,
		invalid: map[string]string{
			machineSample(`"cpus": 256`): "cpus: invalid value", machineSample(`"volumeIds": ["web"]`): "disk of machine web",
			machineSample(`"cd": "disk"`): "not a CD", machineSample(`"shares": [{"name": "none"}]`): "does not exist",
			machineSample(`"directBoot": {"kernel": "disk"}`): "--format kernel",
		},
	},
	"app": {
		first: appSample(`"instances": 1`), second: appSample(`"instances": 2`),
		invalid: map[string]string{appSample(`"instances": 2, "everywhere": true`): "every server", `{}`: "image is required"},
	},
	"share": {
		first:   `{"sizeBytes": 335544320, "replicas": 1, "networkId": "net", "memoryBytes": 268435456, "export": {}, "store": "mirror"}`,
		second:  `{"sizeBytes": 335544320, "replicas": 2, "networkId": "net", "memoryBytes": 268435456, "export": {"readOnly": true}, "store": "mirror"}`,
		invalid: map[string]string{`{"sizeBytes": 1}`: "too small", `{"export": {"allow": [{"cidr": "x"}]}}`: "x"},
	},
	"registry": {
		first: `{"username": "u", "password": "p", "skipCheck": true}`, second: `{"plainHttp": true, "skipCheck": true}`,
		invalid: map[string]string{`{"password": "p"}`: "given together", `{"caPem": "x"}`: "invalid CA"},
	},
	"secret": {first: `{"value": "YQ=="}`, second: `{"value": ""}`},
	"backup-target": {
		first:  `{"url": "$DIR", "recoveryKey": "$KEY", "maxJobs": 1, "verifySchedule": "never", "pruneSchedule": "never"}`,
		second: `{"url": "$DIR", "recoveryKey": "$KEY", "maxJobs": 2, "verifySchedule": "@daily", "pruneSchedule": "never"}`,
		invalid: map[string]string{
			`{"url": "/a", "maxJobs": 65}`: "max_jobs", `{"url": "/a", "credentialsSecret": "none"}`: "no secret",
			`{"url": "/a", "credentials": "a", "credentialsSecret": "b"}`: "not both",
		},
	},
	"group": {
		first:  `{"roles": [{"role": 1, "project": "shop"}]}`,
		second: `{"oidcGroups": ["staff"]}`,
		invalid: map[string]string{
			`{"oidcGroups": [""]}`:                        "oidc_groups[0]",
			`{"description": "a\nb"}`:                     "description",
			`{"roles": [{"role": 1}]}`:                    "either to one project",
			`{"roles": [{"role": 1, "project": "none"}]}`: `"none" does not exist`,
		},
	},
	"external-share": {
		first:  `{"nfs": "nas:/media", "options": ["vers=3"], "projects": ["shop"]}`,
		second: `{"smb": "//[2001:db8::1]/scans", "username": "argon", "readOnly": true}`,
		invalid: map[string]string{
			`{}`:                           "one of nfs, smb, host_path",
			`{"nfs": "nas"}`:               "want HOST:/PATH",
			`{"smb": "//nas/"}`:            "want //HOST/SHARE",
			`{"hostPath": "/srv/../proc"}`: "invalid host path",
			`{"hostPath": "/srv", "servers": ["none"]}`:     `server "none" does not exist`,
			`{"nfs": "nas:/", "servers": ["s1"]}`:           "only a host path",
			`{"nfs": "nas:/", "options": ["soft,addr=::"]}`: "such as vers=3",
			`{"smb": "//nas/a", "options": ["pass=x"]}`:     "option pass is not allowed",
			`{"smb": "//nas/a", "password": "x"}`:           "needs an SMB user",
		},
	},
	"device-pool": {
		first:  `{"pciIds": ["10de:2204"], "projects": ["shop"]}`,
		second: `{"usbIds": ["0529:0001"], "description": "dongles"}`,
		invalid: map[string]string{
			`{}`:                   "one of pci_ids, usb_ids",
			`{"pciIds": ["10DE"]}`: "such as 10de:2204",
			`{"pciIds": ["10de:2204"], "projects": ["none"]}`:    `project "none" does not exist`,
			`{"pciIds": ["10de:2204"], "locations": ["none"]}`:   `server "none" does not exist`,
			`{"pciIds": ["10de:2204"], "locations": ["s1/1-2"]}`: "invalid location",
		},
	},
}

// resourceField returns the JSON of a request's field "resource".
func resourceField(kind, meta, spec string) string {
	return fmt.Sprintf(`"resource": {%q: {"meta": {%s}, "spec": %s}}`, strings.ReplaceAll(kind, "-", "_"), meta, spec)
}

func (a actor) create(kind, name, spec string) reply {
	a.t.Helper()
	return a.ok("CreateResource", "{%s}", resourceField(kind, fmt.Sprintf(`"name": %q`, name), spec))
}

// kindTest calls the standard methods for one kind as a cluster admin.
type kindTest struct {
	actor
	kindSample
	kind string
}

// write returns the fields of a request that writes the resource "a".
func (k kindTest) write(spec string, meta ...string) string {
	return resourceField(k.kind, strings.Join(append(meta, `"name": "a"`), ", "), spec)
}

func (k kindTest) named() string { return fmt.Sprintf(`"kind": %q, "name": "a"`, k.kind) }

func (k kindTest) client() argonv1connect.ResourceServiceClient {
	return argonv1connect.NewResourceServiceClient(k.actor, k.server.URL)
}

// expect checks the spec and the generation of the resource "a".
func (k kindTest) expect(spec string, generation int64) {
	k.t.Helper()
	res, err := k.client().GetResource(k.t.Context(), &argonv1.GetResourceRequest{Kind: k.kind, Name: "a"})
	want := &argonv1.CreateResourceRequest{}
	if err := errors.Join(err, protojson.Unmarshal([]byte("{"+k.write(spec)+"}"), want)); err != nil {
		k.t.Fatal(err)
	}
	got := schema.Unwrap(res.GetResource())
	for _, f := range schema.Fields(got, schema.IsSecret) {
		f.Clear(schema.Unwrap(want.GetResource()))
	}
	sameSpec := proto.Equal(schema.Spec(got), schema.Spec(schema.Unwrap(want.GetResource())))
	if !sameSpec || got.GetMeta().GetGeneration() != generation {
		k.t.Errorf("got %v, want generation %d with %s", got, generation, spec)
	}
}

// addTargetRecord adds the backup target "nas" without a repository.
func (w *tenants) addTargetRecord() {
	w.must(w.store.Txn().CreateUnchecked(&catalogv1.BackupTarget{Meta: &argonv1.Meta{Name: "nas"}}).Commit(w.t.Context()))
}

// addNetworks adds the bridged network "lan", and the overlay "net" with the machine "web".
func (w *tenants) addNetworks() {
	w.must(second(w.store.Servers.Update(w.t.Context(), "A", func(s *argonv1.Server) error {
		s.Bridges = []string{"br0"}
		return nil
	})))
	w.root.create("network", "lan", `{"bridged": {"bridge": "br0"}}`)
	w.root.create("network", "net", `{}`)
	w.root.ok("CreateVolume", `{"name": "web", "sizeBytes": 1048576}`)
	w.root.ok("CreateMachine", `{"name": "web", "stopped": true,
		"spec": {"volumeIds": ["web"], "networks": [{"networkId": "net"}]}}`)
}

func TestStandardMethods(t *testing.T) {
	w := newTenants(t)
	w.addTargetRecord()
	w.addNetworks()
	w.changeServer("A", func(s *argonv1.Server) { s.Capabilities = append(s.Capabilities, record.CapNFSServer) })
	w.must(second(w.importImage(&argonv1.ImportImageRequest_Header{Name: "disk"}, disk(resource.MiB))))
	for _, kind := range schema.Kinds() {
		if kind == "store" || kind == "image" { // A store needs Ceph, and only an import creates an image.
			continue
		}
		for name, test := range map[string]func(kindTest){
			"update": kindTest.update, "rules": kindTest.rules, "dry run": kindTest.dryRun, "retry": kindTest.retry,
			"concurrent retries": kindTest.concurrentRetries, "list and watch": kindTest.listAndWatch,
		} {
			t.Run(kind+"/"+name, func(t *testing.T) {
				k := kindTest{w.root, kindSamples[kind], kind}
				if k.t = t; k.first == "" {
					t.Fatal("add the kind to kindSamples")
				}
				repository := strings.NewReplacer("$DIR", t.TempDir(), "$KEY", repo.NewKey().Encode())
				k.first, k.second = repository.Replace(k.first), repository.Replace(k.second)
				test(k)
				k.ok("DeleteResource", "{%s}", k.deletion())
				k.fails("does not exist", "GetResource", "{%s}", k.named())
			})
		}
	}
}

func (k kindTest) update() {
	revision := `"revision": ` + k.create(k.kind, "a", k.first).get("revision")
	k.expect(k.first, 1)
	k.ok("UpdateResource", "{%s}", k.write(k.first)) // An update without an effect keeps the revision valid.
	k.ok("UpdateResource", `{%s, "updateMask": "spec"}`, k.write(k.second, revision))
	k.fails("was changed since", "UpdateResource", `{%s, "updateMask": "spec"}`, k.write(k.first, revision))
	k.fails("was changed since", "DeleteResource", "{%s, %s}", k.named(), revision)
	k.fails("or revision", "DeleteResource", `{%s, "revision": 999999}`, k.named())
	k.fails("another ID", "UpdateResource", "{%s}", k.write("{}", `"id": "X"`))
	k.fails("output only", "UpdateResource", "{%s}", k.write("{}", `"project": "shop"`))
	for path, want := range map[string]string{"meta.id": "cannot write", "status": "cannot write", "spec.no": "no field"} {
		k.fails(want, "UpdateResource", `{%s, "updateMask": %q}`, k.write(k.first), path)
	}
	k.ok("UpdateResource", "{%s}", k.write("{}", `"deletionProtection": true`))
	k.fails("deletion protection", "DeleteResource", "{%s}", k.named())
	k.ok("UpdateResource", `{%s, "updateMask": "meta.deletionProtection"}`, k.write(k.first))
	k.expect(k.second, 2)
}

// rules checks that creations, updates and their dry runs reject a spec with the same error.
func (k kindTest) rules() {
	refusals := map[string]string{}
	for spec, want := range k.invalid {
		k.fails(want, "CreateResource", "{%s}", k.write(spec))
		_, err := k.try("CreateResource", `{%s, "validateOnly": true}`, k.write(spec))
		refusals[spec] = fmt.Sprint(err)
	}
	k.fails("invalid label", "CreateResource", "{%s}", k.write(k.first, `"labels": {"a=b": "c"}`))
	k.create(k.kind, "a", k.first)
	for spec, want := range refusals {
		k.fails(want, "UpdateResource", `{%s, "updateMask": "spec"}`, k.write(spec))
		k.fails(want, "UpdateResource", `{%s, "updateMask": "spec", "validateOnly": true}`, k.write(spec))
	}
	k.expect(k.first, 1)
}

func (k kindTest) dryRun() {
	const options = `"validateOnly": true, "requestId": "dry"`
	_, dry, _ := strings.Cut(string(k.ok("CreateResource", "{%s, %s}", k.write(k.first), options)), `"spec"`)
	dry, _, _ = strings.Cut(dry, `"since"`)
	if k.settles {
		dry, _, _ = strings.Cut(dry, `"status"`)
	}
	if real := k.create(k.kind, "a", k.first); dry == "" || !real.has(dry) {
		k.t.Errorf("the dry run returned %s, but the real call %s", dry, real)
	}
	k.fails("already exists", "CreateResource", "{%s, %s}", k.write(k.first), options)
	k.ok("UpdateResource", `{%s, "updateMask": "spec", %s}`, k.write(k.second), options)
	k.ok("DeleteResource", "{%s, %s}", k.deletion(), options)
	k.expect(k.first, 1)
}

// retry repeats each request after a later change, which the repetition must not undo.
func (k kindTest) retry() {
	create := fmt.Sprintf(`{%s, "requestId": "create %s"}`, k.write(k.first), k.kind)
	update := fmt.Sprintf(`{%s, "updateMask": "spec", "requestId": "update %s"}`, k.write(k.second), k.kind)
	remove := fmt.Sprintf(`{%s, "requestId": "delete %s"}`, k.deletion(), k.kind)
	for range 2 {
		k.ok("CreateResource", "%s", create)
		k.ok("UpdateResource", "%s", update)
		k.ok("UpdateResource", `{%s, "updateMask": "spec"}`, k.write(k.first))
		k.expect(k.first, 3)
	}
	k.ok("CreateResource", `{"validateOnly": true, %s`, create[1:])
	k.fails("already used", "UpdateResource", "%s", create)
	k.ok("DeleteResource", "%s", remove)
	k.fails("was then removed", "CreateResource", "%s", create)
	k.create(k.kind, "a", k.second)
	k.ok("DeleteResource", "%s", remove)
	k.expect(k.second, 1)
}

func (k kindTest) concurrentRetries() {
	var calls sync.WaitGroup
	for range 8 {
		calls.Go(func() {
			if _, err := k.try("CreateResource", `{%s, "requestId": "twin %s"}`, k.write(k.first), k.kind); err != nil {
				k.t.Error(err)
			}
		})
	}
	calls.Wait()
}

func (k kindTest) listAndWatch() {
	ctx, cancel := context.WithTimeout(k.t.Context(), time.Minute)
	defer cancel()
	id := k.ok("CreateResource", "{%s}", k.write(k.first, `"labels": {"env": "prod"}`)).get("id")
	k.create(k.kind, "b", cmp.Or(k.other, k.first))
	token := k.ok("ListResources", `{"kind": %q, "pageSize": 1}`, k.kind).get("nextPageToken")
	if next := k.ok("ListResources", `{"kind": %q, "pageToken": %q}`, k.kind, token); next.get("name") != "b" {
		k.t.Errorf("the second page is %s", next)
	}
	prod := &argonv1.WatchResourcesRequest{Kind: k.kind, Selector: map[string]string{"env": "prod"}}
	stream := opened(k.client().WatchResources(ctx, prod))
	receive := func(changed int, removed ...string) {
		k.t.Helper()
		if !stream.Receive() || len(stream.Msg().GetResources()) != changed || !slices.Equal(stream.Msg().GetRemovedIds(), removed) {
			k.t.Errorf("got %v, %v, want %d changes and the removal of %v", stream.Msg(), stream.Err(), changed, removed)
		}
	}
	receive(1)
	k.ok("UpdateResource", "{%s}", resourceField(k.kind, `"name": "b", "labels": {"env": "prod"}`, "{}"))
	receive(1)
	k.ok("UpdateResource", `{%s, "updateMask": "meta.labels"}`, k.write("{}"))
	receive(0, id)
	k.ok("DeleteResource", `{"kind": %q, "name": "b", "force": true, "acceptLoss": true}`, k.kind)
}

func TestDryRunOnFullCatalog(t *testing.T) {
	w := newTenants(t)
	w.must(w.store.SetFull(t.Context(), true))
	pool := resourceField("device-pool", `"name": "a"`, kindSamples["device-pool"].first)
	w.root.fails("catalog is full", "CreateResource", `{%s, "validateOnly": true}`, pool)
}

func TestErrorsNameTheirField(t *testing.T) {
	w := newFixture(t)
	for field, pool := range map[string]*argonv1.DevicePool{
		"meta.name":      {Meta: &argonv1.Meta{Name: "No Name"}},
		"meta.labels":    {Meta: &argonv1.Meta{Name: "a", Labels: map[string]string{"=": ""}}},
		"spec.pciIds[1]": {Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.DevicePoolSpec{PciIds: []string{"10de:2204", "x"}}},
		"spec.projects":  {Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.DevicePoolSpec{PciIds: []string{"10de:2204"}, Projects: []string{"x"}}},
	} {
		if _, err := w.create(pool); client.DetailOf(err).GetField() != field {
			t.Errorf("error %q names the field %q, want %q", err, client.DetailOf(err).GetField(), field)
		}
	}
}

func TestReferencesDecideDeletion(t *testing.T) {
	w := newTenants(t)
	w.root.ok("CreateProject", `{"name": "old"}`)
	const gpu = `{"kind": "device-pool", "name": "gpu"}`
	w.root.create("device-pool", "gpu", `{"pciIds": ["10de:2204"], "projects": ["old", "shop", "default"]}`)
	for _, project := range []string{"", "shop"} {
		meta, spec := &argonv1.Meta{Name: "web", Project: project}, &argonv1.MachineSpec{DevicePools: []string{"gpu", "gpu"}}
		w.must(w.store.Machines.Create(t.Context(), &catalogv1.Machine{Meta: meta, Spec: spec}))
	}
	w.root.fails("used by machines shop/web, web", "DeleteResource", gpu)
	deletion := strings.Replace(manifest("{kind: device-pool, name: gpu}"), "{", `{"delete": true, `, 1)
	if plan := w.root.in("old").ok("PlanApply", "%s", deletion); !plan.has("another project uses it") {
		t.Errorf("plan: %s", plan)
	}
	w.addTargetRecord()
	w.root.create("backup-policy", "p", `{"schedule": "@yearly", "projects": ["old"]}`)
	w.root.fails("used by backup policy p", "DeleteBackupTarget", `{"name": "nas"}`)
	w.root.create("group", "g", `{"roles": [{"role": 1, "project": "old"}, {"role": 1, "cluster": true}]}`)
	w.root.ok("DeleteProject", `{"name": "old"}`)
	if g := w.root.ok("GetResource", `{"kind": "group", "name": "g"}`); g.has(`"old"`) || !g.has(`"cluster"`) {
		t.Errorf("after the removal of a project: %s", g)
	}
	// An empty list would select all projects.
	pause := resourceField("backup-policy", `"name": "p"`, `{"paused": true}`)
	if p := w.root.ok("UpdateResource", "{%s}", pause); !p.has(`"old"`) {
		t.Errorf("after the removal of a project: %s", p)
	}
	if pool := w.root.ok("GetResource", gpu); pool.has(`"old"`) || !pool.has(`"shop"`) || pool.get("generation") != "2" {
		t.Errorf("after the removal of a project: %s", pool)
	}
}

func TestTenantSeesOnlyGrantedPools(t *testing.T) {
	w := newTenants(t)
	tenant := w.member("owner", authz.Admin, "shop")
	w.root.create("device-pool", "gpu", `{"pciIds": ["10de:2204"], "projects": ["lab", "shop"]}`)
	w.root.create("device-pool", "hidden", `{"pciIds": ["10de:2204"], "projects": ["lab"]}`)
	for _, rpc := range []string{"ListResources", "WatchResources"} {
		if res := tenant.ok(rpc, `{"kind": "device-pool"}`); !res.has("gpu") || res.has("hidden") || res.has(`"lab"`) {
			t.Errorf("%s: %s", rpc, res)
		}
	}
	tenant.fails("does not exist", "GetResource", `{"kind": "device-pool", "name": "hidden"}`)
	tenant.fails("unknown kind", "ListResources", `{"kind": "credential"}`)
	tenant.fails("unknown kind", "CreateResource", `{}`)
	document := manifest("{kind: device-pool, name: hidden, spec: {pciIds: ['10de:2204']}}")
	tenant.fails("only a cluster admin", "PlanApply", "%s", document)
	tenant.fails("for the whole cluster", "Apply", "%s", document)
	if res := w.root.ok("ListEvents", `{"kind": "audit", "name": "hidden"}`); !res.has("CreateDevicePool") || !res.has("DENIED") {
		t.Errorf("audit log: %s", res)
	}
}

// probeStandardMethods checks that the resources of another project behave as if they did not exist.
func (a actor) probeStandardMethods(project string, keys []string) {
	for _, kind := range schema.Kinds() {
		for _, caller := range []actor{a, a.in(""), a.in(project)} {
			for _, method := range []string{"ListResources", "WatchResources"} {
				if res, _ := caller.try(method, `{"kind": %q}`, kind); res.has("canary") {
					a.t.Errorf("%s of %s leaks: %s", method, kind, res)
				}
			}
		}
		for _, verb := range []string{"Get", "Update", "Delete"} {
			method := verb + string(proto.MessageName(schema.New(kind)).Name())
			absent := fmt.Sprint(a.try(method, `{"name": "absent"}`))
			for _, key := range keys {
				if got := fmt.Sprint(a.try(method, `{"name": %q}`, key)); got != strings.ReplaceAll(absent, "absent", key) {
					a.t.Errorf("%s of %s: got %s, want %s", method, key, got, absent)
				}
			}
		}
	}
}

func TestReferencesFollowRenames(t *testing.T) {
	w := newTenants(t)
	w.addNetworks()
	w.root.create("firewall-rule", "r", kindSamples["firewall-rule"].first)
	w.root.ok("UpdateNetwork", `{"name": "net", "newName": "moved"}`)
	w.root.create("network", "net", `{}`)
	w.root.ok("UpdateMachine", `{"name": "web", "newName": "www"}`)
	if r := w.root.ok("GetFirewallRule", `{"name": "r"}`); r.get("networkId") != "moved" || r.get("machineId") != "www" {
		t.Errorf("after the renames: %s", r)
	}
	w.root.fails("spec.network_id cannot be changed", "UpdateFirewallRule", `{"name": "r", "spec": {"networkId": "net"}}`)
	w.root.fails("priority", "UpdateFirewallRule", `{"name": "r", "updateMask": "spec.priority"}`)
	w.root.fails("name cannot be changed", "UpdateFirewallRule", `{"name": "r", "newName": "s"}`)
	w.root.ok("DeleteNetwork", `{"name": "net"}`)

	w.deleteMachine("www")
	const rule = `{"name": %q, "spec": {"networkId": "moved", "action": 2, "to": [{"machineId": %q}]}}`
	gone := w.root.ok("GetFirewallRule", `{"name": "r"}`).get("machineId")
	w.root.ok("UpdateFirewallRule", rule, "r", gone)
	w.root.fails("does not exist", "CreateFirewallRule", rule, "s", gone)
}

func TestReplacingASpecKeepsSecretAndComputedFields(t *testing.T) {
	w := newTenants(t)
	w.addNetworks()
	if n := w.root.ok("UpdateNetwork", `{"name": "net", "spec": {}, "updateMask": "spec"}`); n.get("generation") != "1" {
		t.Errorf("the subnets were not kept: %s", n)
	}
	const lan = `{"name": "lan", "updateMask": %q,
		"spec": {"bridged": {"bridge": "br0", "bgpPeer": {"address": "192.0.2.1", "as": 1, "ownAs": 1, "password": %q}}}}`
	for _, step := range []struct{ mask, given, stored string }{
		{"spec", "hunter2", "hunter2"}, {"spec", "", "hunter2"}, {"spec.bridged.bgpPeer.password", "", ""},
	} {
		res := w.root.ok("UpdateNetwork", lan, step.mask, step.given)
		n, err := w.store.Networks.ByName(t.Context(), "lan")
		if w.must(err); res.has("hunter2") || n.GetSpec().GetBridged().GetBgpPeer().GetPassword() != step.stored {
			t.Errorf("%+v: stored %v, returned %s", step, n, res)
		}
	}
}

func TestConcurrentNetworksDoNotOverlap(t *testing.T) {
	w := newTenants(t)
	w.addNetworks()
	w.must(w.view.Sync(t.Context()))
	st := w.view.State()
	var outcomes []error
	for kind, spec := range map[string]string{
		"network": `{"overlay": {"subnets": ["192.0.2.0/24"]}}`, "floating-ip": kindSamples["floating-ip"].first,
	} {
		req := &argonv1.CreateResourceRequest{}
		w.must(protojson.Unmarshal([]byte("{"+resourceField(kind, `"name": "a"`, spec)+"}"), req))
		k, _ := kinds.All().Named(kind)
		write := standard.Write{State: st, Txn: w.store.TxnOn(st)}
		ctx := resource.WithCaller(t.Context(), resource.Caller{Kind: resource.Admin})
		w.must(second(write.Create(ctx, k, schema.Unwrap(req.GetResource()))))
		outcomes = append(outcomes, write.Txn.Commit(ctx))
	}
	if outcomes[0] != nil || !errors.Is(outcomes[1], catalog.ErrConflict) {
		t.Errorf("two plans from one state: got %v, want a success and a conflict", outcomes)
	}
}

func TestMaskRemovesStoredSecret(t *testing.T) {
	w := newTenants(t)
	w.root.create("notifier", "n", `{"webhookUrl": "https://old.invalid/", "secret": "token"}`)
	const move = `{"name": "n", "spec": {"webhookUrl": "https://new.invalid/"}}`
	w.root.fails("the stored secret is for", "UpdateNotifier", move)
	w.root.ok("UpdateNotifier", `{"name": "n", "updateMask": "spec.secret"}`)
	w.root.ok("UpdateNotifier", move)
}

func TestProjectRemovalRespectsProtectedNetwork(t *testing.T) {
	w := newTenants(t)
	w.root.ok("CreateProject", `{"name": "new"}`)
	w.root.in("new").ok("UpdateResource", "{%s}", resourceField("network", `"name": "default", "deletionProtection": true`, "{}"))
	w.root.fails("deletion protection", "DeleteProject", `{"name": "new"}`)
}

func TestPruneInAProjectSparesTheCluster(t *testing.T) {
	w := newTenants(t)
	w.root.ok("CreateResource", "{%s}", resourceField("group", `"name": "staff", "labels": {"a": "b"}`, "{}"))
	for project, want := range map[string]bool{"default": true, "shop": false} {
		if plan := w.root.in(project).ok("PlanApply", `{"delete": true, "pruneSelector": {"a": "b"}}`); plan.has("staff") != want {
			t.Errorf("in project %s: %s", project, plan)
		}
	}
}

func TestPruneWaitsForOldInstances(t *testing.T) {
	w := newTenants(t)
	volume := resourceField("volume", `"name": "v", "labels": {"a": "b"}`, `{"sizeBytes": 1048576}`)
	id := w.root.ok("CreateResource", "{%s}", volume).get("id")
	old := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "M", Name: "a-1"}, Kind: record.KindContainer, InstanceOf: &argonv1.InstanceOf{AppId: "G", App: "a", Number: 1},
		Spec: &argonv1.MachineSpec{VolumeIds: []string{id}, Container: &argonv1.Container{}},
	}
	app := &catalogv1.App{Meta: &argonv1.Meta{Id: "G", Name: "a"}, Spec: &argonv1.AppSpec{Template: &argonv1.MachineSpec{}}}
	w.must(w.store.Txn().CreateUnchecked(app).CreateUnchecked(old).Commit(t.Context()))
	direct := func(ctx context.Context, _ proto.Message, run func(context.Context) (any, error)) error {
		_, err := run(ctx)
		return err
	}
	req := &argonv1.PruneRequest{Delete: true, Selector: map[string]string{"a": "b"}, Kind: "volume", Name: "v"}
	for timeout := 100 * time.Millisecond; ; timeout *= 2 { // A short timeout may expire before the wait.
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		_, err := apply.NewService(w.env, nil, direct).Prune(ctx, req)
		expired := ctx.Err() != nil
		cancel()
		if !expired {
			t.Fatalf("got %v, want a wait for the instance", err)
		}
		if strings.Contains(fmt.Sprint(err), "wait for the old instances") {
			return
		}
	}
}

func (k kindTest) deletion() string { return k.named() + `, "force": true, "acceptLoss": true` }

func TestUnchangedDefaultProjectCanBeUpdated(t *testing.T) {
	newTenants(t).root.ok("UpdateProject", `{"name": "default"}`)
}

func TestInventedPageTokenIsRefused(t *testing.T) {
	newTenants(t).root.fails("invalid page token", "ListResources", `{"kind": "volume", "pageToken": "zzz"}`)
}

func TestExpiredDeadlineIsATimeout(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 0)
	defer cancel()
	if got := new(API).asConnect(ctx, "", ctx.Err()).Code(); got != connect.CodeDeadlineExceeded {
		t.Errorf("got %v, want %v", got, connect.CodeDeadlineExceeded)
	}
}
