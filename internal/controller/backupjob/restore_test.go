package backupjob

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/prototext"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestVolumeNames(t *testing.T) {
	long := strings.Repeat("x", 60)
	for _, tc := range []struct{ kind, to, volumes, want string }{
		{"machine", "web", "web data", "web data"},
		{"machine", "copy", "web web-tpm webcache", "copy copy-tpm copy-webcache"},
		{"machine", long, "web web-firmware", long + " " + long[:54] + "-" + shortHash(long+"-firmware")},
		{"app", "copy", "data web-data", "copy-data copy-web-data"},
		{"app", "copy", "web-{instance} web-1", "copy-{instance} copy-1"},
		{"share", "copy", "share-web", "share-copy"},
	} {
		r := &restorer{
			backup: &argonv1.Backup{Subject: &argonv1.BackupSubject{Name: "web"}}, definition: &catalogv1.BackupDefinition{},
			to: &argonv1.BackupSubject{Kind: tc.kind, Name: tc.to},
		}
		names := strings.Fields(tc.volumes)
		for _, name := range names {
			r.definition.Volumes = append(r.definition.Volumes, &catalogv1.Volume{Meta: &argonv1.Meta{Name: name}})
		}
		for i, name := range names {
			names[i] = r.volumeName(name)
		}
		if got := strings.Join(names, " "); got != tc.want {
			t.Errorf("%s with %s: got %s, want %s", tc.kind, tc.volumes, got, tc.want)
		}
	}
}

// replacePlan plans the volume step of an in-place restore of a stopped bus, and returns the new state.
func replacePlan(t *testing.T, items ...*argonv1.BackupItem) *catalog.State {
	t.Helper()
	st, subject := resourcetest.NewState("a"), &argonv1.BackupSubject{Kind: "app", Name: "bus"}
	old, spec := resourcetest.PutVolume(st, "data", "a"), &argonv1.MachineSpec{VolumeIds: []string{"data"}, Container: &argonv1.Container{Bus: true}}
	st.Machines.Put("bus", &catalogv1.Machine{Meta: &argonv1.Meta{Id: "bus", Name: "bus"}, Kind: record.KindContainer, Spec: spec, Assignment: &catalogv1.Assignment{}})
	p := &plan{
		restorer: &restorer{
			restoreJob: &restoreJob{job: &job{id: "job"}, options: &argonv1.RestoreOptions{Replace: true}},
			backup:     &argonv1.Backup{Subject: subject, Items: items, AdminOnly: true}, to: subject,
		},
		txn: &catalog.Txn{}, old: backupplan.Workload{Volumes: []*catalogv1.Volume{old}}, volumeIDs: map[string]string{}, users: map[string]*catalogv1.Machine{},
	}
	staged := resourcetest.PutVolume(st, p.stagedName(old), "a")
	staged.BackupJobId, staged.Meta.Revision, old.Meta.Revision = "job", 1, 1
	if err := p.volume(st, old, old); err != nil {
		t.Fatal(err)
	}
	st, _ = p.txn.Preview(st)
	st.Machines.Delete("bus")
	return st
}

func TestReplacedBusVolumeStaysReserved(t *testing.T) {
	st := replacePlan(t, &argonv1.BackupItem{Type: record.ItemVolume, Name: "data", Blob: &argonv1.BackupBlob{}})
	for v := range st.Volumes.Values() {
		if v.GetMeta().GetName() == v.GetMeta().GetId() || !tenancy.HoldsMessages(st, v) || backupplan.Excluded(v) {
			t.Errorf("want the volume renamed, reserved and not excluded: %v", v.GetMeta())
		}
	}
}

func TestReplaceKeepsExcludedVolume(t *testing.T) {
	if name := replacePlan(t).Volumes.Get("data").GetMeta().GetName(); name != "data" {
		t.Errorf("the only copy of the data was moved aside to %s", name)
	}
}

func TestRestoreOrder(t *testing.T) {
	app := func(name, group, mount string, volumes ...*catalogv1.Volume) *restorer {
		spec := &argonv1.AppSpec{Volumes: []*argonv1.AppVolume{{Name: mount}}, Template: &argonv1.MachineSpec{Container: &argonv1.Container{MessagingGroup: group}}}
		return &restorer{to: &argonv1.BackupSubject{Kind: "app", Name: name}, definition: &catalogv1.BackupDefinition{App: &catalogv1.App{Spec: spec}, Volumes: volumes}}
	}
	entries := []*restorer{
		app("init", "", "db-{instance}"), app("db", "owner", "db-1", &catalogv1.Volume{Meta: &argonv1.Meta{Name: "db-1"}}), app("owner", "owner", "db-{instance}"),
		app("ping", "pong", ""), app("pong", "ping", ""),
		{to: &argonv1.BackupSubject{Kind: "share", Name: "home"}},
	}
	entries[0].definition.App.Spec.Job = &argonv1.Job{Tasks: 1}
	var got [][]string
	for _, stage := range inStages(entries) {
		var names []string
		for _, e := range stage {
			names = append(names, e.to.GetName())
		}
		got = append(got, names)
	}
	if want := "[[] [home] [owner] [db] [init] [ping pong]]"; fmt.Sprint(got) != want {
		t.Errorf("got stages %v, want %s", got, want)
	}
}

func TestServiceWarnsOfOmittedVolume(t *testing.T) {
	st, j := resourcetest.NewState("a"), &job{}
	resourcetest.PutVolume(st, "data", "a")
	app := &catalogv1.App{Spec: &argonv1.AppSpec{Volumes: []*argonv1.AppVolume{{Name: "data"}}}}
	j.warnOfOmissions(&capture{state: st, Workload: backupplan.Workload{App: app}})
	if len(j.warnings) != 1 {
		t.Errorf("got warnings %q, want one about the volume", j.warnings)
	}
}

func TestOnlyAnIncompleteUpdateKeepsItsRollbackTarget(t *testing.T) {
	history := []*argonv1.AppRevision{{Revision: 1}, {Revision: 2}, {Revision: 3, Failure: "crashed"}}
	if got := backupplan.RollbackTarget(&catalogv1.App{History: history, Unverified: true}); len(got) != 1 || got[0].GetRevision() != 2 {
		t.Errorf("during an update: got %v, want revision 2", got)
	}
	if got := backupplan.RollbackTarget(&catalogv1.App{History: history}); got != nil {
		t.Errorf("after an update: got %v", got)
	}
}

func TestRestoreStartsAwaitedJob(t *testing.T) {
	for spec, want := range map[string]argonv1.DesiredState{
		`job {}`:                           desiredRunning,
		`job {} volumes {name: "missing"}`: desiredStopped,
		`job {} template {shares {external: "nas"}}`: desiredStopped,
	} {
		st, p, job := catalog.NewState(), planOver(nil), appWith(t, spec)
		job.Meta, job.Desired = &argonv1.Meta{Id: "init", Name: "init", Revision: 1}, desiredStopped
		st.Apps.Put("init", job)
		web := appWith(t, `depends_on {app: "init" condition: DEPENDENCY_CONDITION_COMPLETED}`)
		p.txn, p.to = &catalog.Txn{}, &argonv1.BackupSubject{Name: "copy"}
		p.startAwaitedJobs(st, web)
		after, _ := p.txn.Preview(st)
		if got := after.Apps.Get("init").GetDesired(); got != want || len(p.notes) != 1 {
			t.Errorf("%s: got %v with the notes %q, want %v and a note", spec, got, p.notes, want)
		}
		web.Meta, web.WaitingFor = &argonv1.Meta{Id: "web", Name: "web"}, "job init"
		st.Apps.Put("web", web)
		if !p.isAwaited(st, job) {
			t.Error("a job that is restored after its dependent would stay stopped")
		}
	}
}

func TestRestoreDoesNotStartJobWithoutItsMount(t *testing.T) {
	st, p, job := catalog.NewState(), planOver(nil), appWith(t, `job {}`)
	p.txn, p.to = &catalog.Txn{}, &argonv1.BackupSubject{Name: "copy"}
	job.Meta = &argonv1.Meta{Id: "init", Name: "init", Revision: 1}
	p.stopIfMountDropped(appWith(t, `job {} template {shares {name: "gone" path: "/data"}}`), job)
	st.Apps.Put("init", job)
	p.startAwaitedJobs(st, appWith(t, `depends_on {app: "init" condition: DEPENDENCY_CONDITION_COMPLETED}`))
	if after, _ := p.txn.Preview(st); after.Apps.Get("init").GetDesired() != desiredStopped {
		t.Errorf("the job was started; notes: %q", p.notes)
	}
}

func TestRestoreMountsOnlyTheOriginalShare(t *testing.T) {
	for name, tc := range map[string]struct {
		savedID, id, originalID string
		mounts, notes           int
	}{
		"the original":            {"old", "old", "", 1, 0},
		"a restored share":        {"old", "new", "old", 1, 0},
		"a namesake":              {"old", "new", "", 0, 1},
		"another restored share":  {"old", "new", "other", 0, 1},
		"a backup without the ID": {"", "new", "", 1, 1},
	} {
		st, p, share := catalog.NewState(), planOver(nil), appWith(t, `template {container {export {}}}`)
		p.definition = &catalogv1.BackupDefinition{ShareIds: map[string]string{"home": tc.savedID}}
		share.Meta, share.OriginalId = &argonv1.Meta{Id: tc.id, Name: "home"}, tc.originalID
		st.Apps.Put(tc.id, share)
		spec := &argonv1.MachineSpec{Shares: []*argonv1.ShareMount{{Name: "home"}}}
		if p.dropOtherShares(st, spec); len(spec.GetShares()) != tc.mounts || len(p.notes) != tc.notes {
			t.Errorf("%s: got the mounts %v and the notes %q, want %d and %d", name, spec.GetShares(), p.notes, tc.mounts, tc.notes)
		}
	}
}

func TestRuleByAddressFollowsEveryInstance(t *testing.T) {
	st, n := catalog.NewState(), &catalogv1.Network{}
	if err := prototext.Unmarshal([]byte(`spec {overlay {subnets: "10.1.0.0/24"}}`), n); err != nil {
		t.Fatal(err)
	}
	app := appWith(t, `instances: 4 template {networks {network_id: "n"}}`)
	app.Meta = &argonv1.Meta{Id: "old", Name: "web"}
	for number := uint32(1); number <= 4; number++ {
		name := fmt.Sprint("web-", number)
		nic := &argonv1.NetworkInterface{Addresses: []string{fmt.Sprint("10.1.0.", number)}}
		st.Machines.Put(name, &catalogv1.Machine{
			Meta: &argonv1.Meta{Id: name, Name: name}, InstanceOf: &argonv1.InstanceOf{AppId: "old", Number: number},
			Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{nic}},
		})
	}
	st.Relink()
	p, j := planOver(nil), &job{Env: &resource.Env{}}
	var err error
	p.definition, err = j.define(t.Context(), &capture{Workload: backupplan.Workload{Meta: app.GetMeta(), App: app}, state: st})
	if err != nil {
		t.Fatal(err)
	}
	p.workloadID = "new"
	expect := func(subnet, want string) {
		t.Helper()
		_, successors := p.instances(catalog.NewState(), app)
		peer := &argonv1.FirewallPeer{Kind: &argonv1.FirewallPeer_Subnet{Subnet: subnet}}
		if got := fmt.Sprint(successors.Of(peer, n)); got != want {
			t.Errorf("a rule for %s passes to %s, want %s", subnet, got, want)
		}
	}
	expect("10.1.0.2/31", "[new/web-2 new/web-3]")
	p.definition.InstanceAddresses = nil // as in an older backup
	expect("10.1.0.1/32", "[new/web-1]")
}

// failingOnce makes the first transaction time out.
type failingOnce struct {
	clientv3.KV
	failed bool
}

func (kv *failingOnce) Txn(ctx context.Context) clientv3.Txn {
	if kv.failed {
		return kv.KV.Txn(ctx)
	}
	kv.failed = true
	expired, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	return kv.KV.Txn(expired)
}

func TestGroupIsNotRestoredBeforeItsProject(t *testing.T) {
	roles := []*argonv1.RoleBinding{{Role: argonv1.AccessRole_ACCESS_ROLE_EDITOR, Project: "shop"}}
	r := &restorer{restoreJob: &restoreJob{job: jobWith(t)}, definition: &catalogv1.BackupDefinition{
		Projects: []*catalogv1.Project{{Meta: &argonv1.Meta{Id: "P", Name: "shop"}}},
		Groups:   []*catalogv1.Group{{Meta: &argonv1.Meta{Name: "staff"}, Spec: &argonv1.GroupSpec{Roles: roles}}},
	}}
	etcd := clientv3.NewCtxClient(t.Context())
	etcd.KV = &failingOnce{KV: r.Store.Client().KV}
	r.Store = catalog.NewStore(etcd)
	if err := r.restoreCluster(t.Context()); !isTransient(err) {
		t.Fatalf("got %v, want an outage", err)
	}
	if st, err := r.CurrentState(t.Context()); err != nil || st.Groups.Len() > 0 {
		t.Errorf("the group was restored without its role (%v)", err)
	}
}

func TestPolicyIsRestoredWithRemovedProjects(t *testing.T) {
	r := &restorer{restoreJob: &restoreJob{job: jobWith(t, &catalogv1.BackupTarget{Meta: &argonv1.Meta{Name: "nas"}})}}
	for name, projects := range map[string][]string{"some": {"gone", "default"}, "none": {"gone"}} {
		spec := &argonv1.BackupPolicySpec{Target: "nas", Schedule: "@daily", Projects: projects}
		saved := &catalogv1.BackupPolicy{Meta: &argonv1.Meta{Name: name}, Spec: spec}
		if err := r.restorePolicy(t.Context(), catalog.NewState(), saved); err != nil {
			t.Fatal(err)
		}
		st, err := r.CurrentState(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got := catalog.Named(&st.BackupPolicies, name).GetSpec().GetProjects(); !slices.Equal(got, projects) {
			t.Errorf("got projects %v, want %v", got, projects) // An empty list would select all projects.
		}
	}
}
