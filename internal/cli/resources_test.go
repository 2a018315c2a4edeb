package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// expect runs a command, and checks its exit status and that its output contains want.
func (a *applyTester) expect(stdin, args string, code int, want string) {
	a.t.Helper()
	if r := runArgon(a.dir, stdin, strings.Fields(args)...); r.code != code || !strings.Contains(r.out+r.err, want) {
		a.t.Errorf("argon %s: exit status %d, output %q; want %d and %q", args, r.code, r.out+r.err, code, want)
	}
}

// richDocuments cover the value types and machine configurations that baseDocuments do not.
var richDocuments = map[string][]string{
	"network": {`spec: {bridged: {bridge: sample, subnets: [192.0.2.0/24], range: 192.0.2.100-192.0.2.150, bgpPeer: {address: 192.0.2.1, as: 64512, ownAs: 64513, password: hunter2}}}`},
	"volume":  {`{image: debian, labels: {"on": "yes", count: "1"}, deletionProtection: true}`},
	"machine": {
		`{image: debian, spec: {cloudInit: {userData: hunter2, passwordHash: $6$salt$hunter2}}}`,
		`{spec: {volumeIds: [data], checkpointInterval: 90s, ports: [{clusterPort: 53, guestPort: 53, udp: true}]}}`,
		`{image: app-disk, volumes: [{name: data, path: /data}], spec: {container: {imageId: app-disk}}}`,
	},
	"app":      {`spec: {volumes: [{name: "v-{instance}", path: /v}], template: {container: {imageId: app, environment: ["A=1\n---\nkind: x"], secrets: [{name: key}]}}}`},
	"firewall": {`spec: {networkId: default, action: deny, from: [{subnet: 192.0.2.0/24}], to: [{machineId: target}], ports: [{first: 80, last: 89}]}`},
}

// TestGetRoundTrip checks, for every resource kind, that the document from `argon get` matches the
// cluster, contains no credentials, and recreates the resource when applied.
func TestGetRoundTrip(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	for _, kind := range sampledKinds {
		if len(baseDocuments[kind]) == 0 {
			t.Errorf("kind %s needs a base document", kind)
		}
		for _, base := range slices.Concat(baseDocuments[kind], richDocuments[kind]) {
			text := "{kind: " + kind + ", name: subject, " + base + "}"
			if fields, ok := strings.CutPrefix(base, "{"); ok {
				text = "{kind: " + kind + ", name: subject, " + fields
			}
			if base == `spec: {bridged: {bridge: eth0}}` {
				text = strings.Replace(text, "eth0", "eth0, nic: true", 1)
			}
			if err := a.applyTwice(text); err != nil {
				t.Errorf("%s: %v", text, err)
				continue
			}
			exported := a.argon("", "get", kind, "subject", "-o", "yaml")
			if strings.Contains(exported, "hunter2") {
				t.Errorf("the export has a credential:\n%s", exported)
			}
			for _, documents := range []string{exported, a.argon("", "get", "all", "-o", "yaml")} {
				if r := runArgon(a.dir, documents, "diff", "-f", "-"); r.code != 0 || r.out != "" {
					t.Errorf("%s\ndiff: exit status %d: %s%s", documents, r.code, r.out, r.err)
				}
			}
			a.reset(a.fixtures)
			if strings.Contains(base, "webhookUrl") || strings.Contains(base, "recoveryKey") {
				continue // The field is a credential, and is not exported.
			}
			if err := a.applyTwice(exported); err != nil {
				t.Errorf("%s\ndoes not recreate the resource: %v", exported, err)
			} else if again := a.argon("", "get", kind, "subject", "-o", "yaml"); again != exported {
				t.Errorf("%s\nwas recreated as\n%s", exported, again)
			}
			a.reset(a.fixtures)
		}
	}
}

func TestGetAndDiff(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "get volume data -o yaml", 0, "---\nkind: volume\nname: data\nspec:\n  sizeBytes: 8MiB\n")
	a.expect("", "get machine -o json", 0, `"name": "target"`)
	a.expect("", "get machine nothing", 1, "nothing")
	a.expect("", "get image debian -o yaml", 1, "argon image ls")
	a.expect("", "get bogus", 1, "unknown kind")
	if got := a.argon("", "get", "all", "-l", "key=value"); strings.Count(got, "\n") != 2 || !strings.Contains(got, "target") {
		t.Errorf("the selector lists\n%s", got)
	}
	if got := a.argon("", "get", "volume"); strings.Contains(got, "target") {
		t.Errorf("the boot disk of a machine is listed:\n%s", got)
	}
	for range 2 { // a diff changes nothing
		a.expect("{kind: volume, name: data, sizeBytes: 16MiB}", "diff -f -", 1, "volume data: change spec.sizeBytes 8.0 MiB → 16 MiB\n")
	}
	a.expect("{kind: volume, name: data, sizeBytes: 8MiB}", "diff -f -", 0, "")
	a.expect("{kind: volume, name: data, bogus: 1}", "diff -f -", 2, "bogus")
}

func TestListDocumentsByPages(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.must(a.applyTwice("{kind: volume, name: more, sizeBytes: 8MiB}"))
	list := func(size uint32) (names []string, pages int) {
		counted := func(ctx context.Context, req *argonv1.ListDocumentsRequest) (*argonv1.ListDocumentsResponse, error) {
			pages++
			return a.client.Documents.ListDocuments(ctx, req)
		}
		for r, err := range client.All(t.Context(), counted, &argonv1.ListDocumentsRequest{PageSize: size}, (*argonv1.ListDocumentsResponse).GetResources) {
			a.must(err)
			names = append(names, r.GetKind()+" "+r.GetName())
		}
		return names, pages
	}
	want, pages := list(1000)
	if len(want) < 3 || pages != 1 {
		t.Fatalf("got %v in %d pages, want at least 3 resources in one page", want, pages)
	}
	if got, pages := list(1); !slices.Equal(got, want) || pages != len(want) {
		t.Errorf("got %v in %d pages, want %v with one page each", got, pages, want)
	}
	if _, err := a.client.Documents.ListDocuments(t.Context(), &argonv1.ListDocumentsRequest{PageToken: "%"}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("invalid page token: got %v, want invalid_argument", err)
	}
}

func TestWatchDocuments(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	stream, err := a.client.Documents.WatchDocuments(t.Context(), &argonv1.WatchDocumentsRequest{Query: &argonv1.ListDocumentsRequest{Kind: "volume", PageSize: 1}}) // a watch ignores the page size
	a.must(err)
	defer stream.Close()
	for want := 1; want <= 2; want++ {
		if !stream.Receive() || len(stream.Msg().GetResources()) != want {
			t.Fatalf("got %v, error %v; want %d volumes", stream.Msg(), stream.Err(), want)
		}
		a.must(a.applyTwice("{kind: volume, name: more, sizeBytes: 8MiB}"))
	}
}

// TestApplyThroughAPI uses the API without the CLI.
func TestApplyThroughAPI(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	run := func(text string, steps ...*argonv1.ApplyStep) error {
		stream, err := a.client.Documents.Apply(t.Context(), &argonv1.ApplyRequest{Files: manifest(text), Steps: steps})
		a.must(err)
		defer stream.Close()
		for stream.Receive() {
		}
		return stream.Err()
	}
	const volume = "\n---\n{kind: volume, name: v, sizeBytes: 8MiB}"
	if err := run("{kind: machine, name: m, image: 'https://example.org/a.img'}" + volume); connect.CodeOf(err) != connect.CodeNotFound || catalog.Named(&a.state().Volumes, "v") != nil {
		t.Errorf("a missing image must fail before any change: %v", err)
	}
	a.must(run("{kind: machine, name: m, image: debian, spec: {volumeIds: [v]}}" + volume))
	audit, err := a.parts.Store.Audit.List(t.Context(), 0, catalog.EventFilter{})
	a.must(err)
	if !slices.ContainsFunc(audit, func(e *argonv1.Event) bool { return e.GetReason() == "CreateMachine" && e.GetSubjectName() == "m" }) {
		t.Errorf("the audit log lacks the machine's creation: %v", audit)
	}

	const change = "{kind: machine, name: m, labels: {a: b}}"
	plan, err := a.client.Documents.PlanApply(t.Context(), &argonv1.PlanApplyRequest{Files: manifest(change)})
	a.must(err)
	a.must(run("{kind: machine, name: m, labels: {c: d}}"))
	if err := run(change, plan.GetSteps()...); client.DetailOf(err).GetReason() != argonv1.ErrorReason_ERROR_REASON_CONFLICT {
		t.Errorf("a stale plan: got %v, want a conflict", err)
	}
}

// completeRemovals deletes the records that are marked for removal, as the controller would.
func (s *apiServer) completeRemovals(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.parts.View.Changed()
		st := s.parts.View.State()
		for v := range st.Volumes.Values() {
			if v.GetRemoving() {
				_ = s.parts.Store.Txn().Delete(v).Commit(ctx) // a conflict is followed by another pass
			}
		}
		for m := range st.Machines.Values() {
			if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
				_ = s.parts.Store.Txn().Delete(m).Commit(ctx)
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

func TestPrune(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	var stub sync.WaitGroup
	stub.Go(func() { a.completeRemovals(t.Context()) })
	t.Cleanup(stub.Wait)
	const (
		label = ", labels: {stack: shop}}\n---\n"
		keep  = "{kind: app, name: web, spec: {volumes: [{name: 'used-{instance}', path: /v}], template: {container: {imageId: app}}}" + label
		fresh = keep + "{kind: volume, name: fresh, sizeBytes: 8MiB}"
		prune = "apply -f - --no-wait --prune -l stack=shop"
	)
	a.must(a.applyTwice(keep + "{kind: volume, name: old, sizeBytes: 8MiB, deletionProtection: true" + label +
		"{kind: volume, name: used-1, sizeBytes: 8MiB" + label + "{kind: machine, name: vm, image: debian" + label +
		"{kind: volume, name: other, sizeBytes: 8MiB, labels: {stack: other}}"))
	a.argon("", "snapshot", "create", "old", "monday")
	names := func() (list []string) {
		for line := range strings.Lines(a.argon("", "get", "all")) {
			list = append(list, strings.Fields(line)[1])
		}
		return list[1:]
	}
	before := names()

	a.expect(fresh, "apply -f - --prune --yes", 2, "--prune requires --selector")
	a.expect("# empty", prune+" --yes --force", 1, "standard input")
	a.expect(fresh, prune+" --yes --force", 1, "argon volume set old --deletion-protection=false")
	a.must(a.applyTwice("{kind: volume, name: old, deletionProtection: false}"))
	a.expect(keep+"{kind: volume, name: vm}", prune+" --yes --force", 1, "would destroy volume vm")
	a.expect(keep, "diff -f - --prune -l stack=shop", 1, "machine vm: remove, with volume vm\nvolume old: remove\n")
	a.expect(fresh, prune+" --yes --force --dry-run", 0, "volume used-1 is kept, because app web depends on it")
	a.expect(fresh, prune+" --yes", 1, "--force")
	a.expect(fresh, prune+" --force", 1, "not confirmed")
	shop := map[string]string{"stack": "shop"}
	for _, tt := range []struct {
		name     string
		selector map[string]string
		want     argonv1.ErrorReason
	}{
		{"other", nil, argonv1.ErrorReason_ERROR_REASON_INVALID},
		{"other", shop, argonv1.ErrorReason_ERROR_REASON_CONFLICT},
		{"used-1", shop, argonv1.ErrorReason_ERROR_REASON_CONFLICT},
		{"old", shop, argonv1.ErrorReason_ERROR_REASON_WOULD_LOSE_DATA},
	} {
		_, err := a.client.Documents.Prune(t.Context(), &argonv1.PruneRequest{Files: manifest(keep), Selector: tt.selector, Kind: "volume", Name: tt.name})
		if got := client.DetailOf(err).GetReason(); got != tt.want {
			t.Errorf("prune volume %s with selector %v: got %v, want %v", tt.name, tt.selector, err, tt.want)
		}
	}
	if got := names(); !slices.Equal(got, before) {
		t.Fatalf("refused commands changed the resources from %v to %v", before, got)
	}

	a.expect(fresh, prune+" --yes --force", 0, "snapshot old/monday")
	if got, want := strings.Join(names(), " "), "default office sample data fresh other used-1 files target web nas"; got != want {
		t.Errorf("got resources %q, want %q", got, want)
	}
}

// A clone inherits its source's labels, but `argon apply` ignores inherited labels when it selects
// resources to prune. The clone is pruned only if an operator has set the matching label on the
// clone itself.
func TestPruneKeepsClones(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	var stub sync.WaitGroup
	stub.Go(func() { a.completeRemovals(t.Context()) })
	t.Cleanup(stub.Wait)
	const (
		source = "{kind: machine, name: vm, image: debian, stopped: true, labels: {stack: shop, role: db}}"
		diff   = "diff -f - --prune -l stack=shop"
		kept   = "machine twin is kept, because it inherited the label stack"
	)
	a.must(a.applyTwice(source))
	a.argon("", "machine", "clone", "vm", "twin", "--stopped", "--no-wait")
	a.expect("", "get machine -l role=db", 0, "twin") // firewall rules that select the source also cover the clone
	a.expect(source, diff, 0, kept)
	_, err := a.client.Documents.Prune(t.Context(), &argonv1.PruneRequest{Files: manifest(source), Selector: map[string]string{"stack": "shop"}, Kind: "machine", Name: "twin"})
	if client.DetailOf(err).GetReason() != argonv1.ErrorReason_ERROR_REASON_CONFLICT {
		t.Errorf("prune the clone: got %v, want a conflict", err)
	}

	a.must(a.applyTwice("{kind: machine, name: twin, spec: {cpus: 2}}"))
	a.argon("", "machine", "set", "twin", "--label", "role=test")
	a.expect(source, diff, 0, kept)

	a.argon("", "machine", "set", "twin", "--label", "stack=shop")
	a.expect(source, diff, 1, "machine twin: remove")
}

func TestApplySeparatesErrors(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("{kind: app}\n---\n{kind: volume}", "apply -f -", 1, "name is required; standard input, line 3: ")
	a.expect("{kind: volume, name: a, image: x}\n---\n{kind: volume, name: b, image: z}", "apply -f -", 1, "or the files; standard input, line 3: ")
}

func TestWait(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.argon("", "machine", "create", "m", "--image", "debian", "--no-wait")
	a.expect("", "wait machine m --for spec.memoryBytes=1GiB", 2, "without a unit")
	a.expect("", "wait machine m --timeout 2s", 1, "timed out waiting for machine m: pending")
	a.expect("", "wait machine m --for status.state=pending", 0, "pending")
	a.expect("", "wait machine m --for status.state=up", 2, "invalid value")
	a.expect("", "wait machine m --for up", 2, "invalid goal")
	a.expect("", "wait machine none", 1, "does not exist")
	a.expect("", "wait machine none --for removed", 0, "removed")
	a.expect("", "wait project default", 0, "ready")
	a.expect("", "wait project default --timeout 0", 0, "ready")
	a.expect("", "wait machine m --for spec.stopped=yes --timeout 2s", 2, "true or false")
	report := func(state argonv1.MachineState, reason string) {
		id := catalog.Named(&a.state().Machines, "m").GetMeta().GetId()
		_, err := a.parts.Store.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
			server := catalog.Named(&a.state().Servers, "s1").GetMeta().GetId()
			m.Assignment.ServerId, m.Status = server, &catalogv1.MachineStatus{State: state, Reason: reason, ServerId: server}
			return nil
		})
		a.must(err)
	}
	report(argonv1.MachineState_MACHINE_STATE_FAILED, "no firmware")
	a.expect("", "wait machine m", 1, "machine m: no firmware")
	report(argonv1.MachineState_MACHINE_STATE_RUNNING, "")
	a.expect("", "wait machine m", 0, "ready")
}

func TestApplyChangesSecretAndItsApp(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const files = `{kind: secret, name: pw, value: %s}
---
{kind: app, name: a, spec: {instances: %d, template: {container: {imageId: app, secrets: [{name: pw}]}}}}`
	a.expect(fmt.Sprintf(files, "b25l", 1), "apply -f - --no-wait", 0, "app a: create")
	a.expect(fmt.Sprintf(files, "dHdv", 2), "apply -f - --no-wait", 0, "instances")
	a.expect("", "secret rm pw", 1, "secret pw is used by app a,")
}

// An update that repeats what the client has read must not undo or redo anything.
func TestUpdateFromEarlierRead(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "machine create m --image debian --cdrom cd --stopped --replicas 1", 0, "")
	service, ctx := a.client.Resources, t.Context()
	get := func() *argonv1.Resource {
		res, err := service.GetResource(ctx, &argonv1.GetResourceRequest{Kind: "machine", Name: "m"})
		a.must(err)
		return res.GetResource()
	}
	update := func(r *argonv1.Resource) error {
		_, err := service.UpdateResource(ctx, &argonv1.UpdateResourceRequest{Resource: r})
		return err
	}
	stale := get()
	if a.must(update(stale)); !proto.Equal(get(), stale) {
		t.Errorf("an update with the current values changed %v to %v", stale, get())
	}
	a.expect("", "volume set m --replicas 2", 0, "")
	if err := update(stale); client.DetailOf(err).GetReason() != resource.ReasonConflict {
		t.Errorf("update with an outdated replica count: got %v, want a conflict", err)
	}
	fresh := get()
	fresh.GetMachine().Spec.Replicas = 1
	a.must(update(fresh))
}

func TestRequestIDCoversEnvironment(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	create := func(variable string) error {
		template := &argonv1.MachineSpec{Container: &argonv1.Container{ImageId: "app", Environment: []string{variable}}}
		app := schema.Wrap(&argonv1.App{Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.AppSpec{Template: template}})
		_, err := a.client.Resources.CreateResource(t.Context(), &argonv1.CreateResourceRequest{Resource: app, RequestId: "1"})
		return err
	}
	a.must(create("A=1"))
	a.must(create("A=1"))
	if err := create("A=2"); client.DetailOf(err).GetReason() != resource.ReasonInvalid {
		t.Errorf("another request with the same ID: got %v, want a refusal", err)
	}
}

func TestPruneKeepsProtectedImage(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	_, err := a.parts.Store.Images.Update(t.Context(), catalog.Named(&a.state().Images, "cd").GetMeta().GetId(),
		func(i *catalogv1.Image) error {
			i.Automatic = true
			return nil
		})
	a.must(err)
	for _, protect := range []bool{true, false} {
		a.expect("", fmt.Sprint("image set cd --deletion-protection=", protect), 0, "")
		a.expect("", "image prune", 0, "")
		if kept := catalog.Named(&a.state().Images, "cd") != nil; kept != protect {
			t.Errorf("protected: %t, kept: %t", protect, kept)
		}
	}
}

func TestZeroIsNotIgnored(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "volume resize data 0", 1, "cannot shrink")
	a.expect("", "machine create m --image debian --stopped --networks 0", 2, "at least one NIC")
	a.expect("", "machine create m --image debian --stopped --cpus 2", 0, "")
	a.expect("", "machine disk set m m --size 0", 1, "cannot shrink")
	a.expect("", "store set big --keyring=", 2, "is empty")
	a.expect("", "network create shop --bgp-hops 2", 2, "require --bridge")
	_, err := client.Set[*argonv1.Machine](t.Context(), a.client, &client.Change{
		Name: "m", Spec: &argonv1.MachineSpec{}, Fields: []string{"cpus"},
	})
	if client.DetailOf(err).GetReason() != resource.ReasonInvalid {
		t.Errorf("0 vCPUs: got %v, want a refusal", err)
	}
}

func TestCloneShowsItsCD(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "machine create m --image debian --cdrom cd --stopped", 0, "")
	a.expect("", "machine clone m twin --stopped --no-wait", 0, "")
	a.expect("", "get machine twin -o yaml", 0, "cd: cd")
}

func TestApplyMovesDiskInAnyOrder(t *testing.T) {
	const machines = `{kind: machine, name: a, image: debian, stopped: true, volumeIds: [%s]}
---
{kind: machine, name: b, image: debian, stopped: true, volumeIds: [%s]}`
	a := newApplyTester(t)
	a.expect(fmt.Sprintf(machines, "", "data"), "apply -f - --no-wait", 0, "")
	a.expect(fmt.Sprintf(machines, "data", ""), "apply -f - --no-wait", 0, "")
	a.expect("", "get machine a -o yaml", 0, "- data")
	a.expect(fmt.Sprintf(machines, "data", "data"), "apply -f - --dry-run", 1, "machine a")
}
