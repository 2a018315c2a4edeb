package rpc

import (
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/backup/repo"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller/backupjob"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
)

// backupSite runs real backup jobs on volumes without data, for an editor in the project shop.
type backupSite struct {
	*tenants
	shop actor
}

type emptyVolumes struct{ resource.Volumes }

func (emptyVolumes) OpenSnapshot(string, uint32, uint32) (resource.SnapshotView, error) {
	return emptySnapshot{}, nil
}

type emptySnapshot struct{ resource.SnapshotView }

func (emptySnapshot) Changed(uint64, int64, int64, int64, []byte) error { return nil }
func (emptySnapshot) Close() error                                      { return nil }

func newBackupSite(t *testing.T) backupSite {
	t.Parallel()
	w := newTenants(t)
	w.root.ok("CreateBackupTarget", `{"name": "t", "spec": {"url": %q, "projects": ["shop"], "recoveryKey": %q}}`,
		t.TempDir(), repo.NewKey().Encode())
	env := *w.env
	env.Volumes = emptyVolumes{}
	var running sync.WaitGroup
	running.Go(func() { _ = backupjob.Runner{Env: &env}.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return backupSite{w, w.member("editor", authz.Editor, "shop")}
}

func (w backupSite) current(project string) *catalog.State {
	st, err := w.env.CurrentState(w.t.Context())
	w.must(err)
	return st.In(project)
}

// runJobs runs the queued jobs. They must fail with the given text, or succeed if the text is empty.
func (w backupSite) runJobs(failure string) {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	for id, j := range w.current("").BackupJobs.All() {
		if !record.JobActive(j) {
			continue
		}
		j = proto.CloneOf(j)
		j.State, j.ServerId = record.JobRunning, "A"
		w.must(w.store.BackupJobs.Put(ctx, j))
		st, err := w.env.Await(ctx, func(st *catalog.State) bool { return !record.JobActive(st.BackupJobs.Get(id)) })
		j = st.BackupJobs.Get(id)
		failed := j.GetState() != record.JobSucceeded
		if err != nil || failed != (failure != "") || !strings.Contains(j.GetResult(), failure) {
			w.t.Fatalf("got job %v, %v; want failure %q", j, err, failure)
		}
	}
}

func (w backupSite) run(a actor, method, format string, args ...any) {
	w.t.Helper()
	a.ok(method, format, args...)
	w.runJobs("")
}

// drop deletes the volume and the machine of a name, as the controller would.
func (w backupSite) drop(name string) {
	st := w.current("shop")
	if m := catalog.Named(&st.Machines, name); m != nil {
		w.must(w.store.Machines.Delete(w.t.Context(), m))
	}
	w.must(w.store.Volumes.Delete(w.t.Context(), catalog.Named(&st.Volumes, name)))
}

func (w backupSite) addVolume(name string) {
	w.shop.ok("CreateVolume", `{"name": %q, "sizeBytes": 1048576}`, name)
}

func (w backupSite) addMachine(by actor, spec string) {
	w.addVolume("db")
	by.ok("CreateMachine", `{"name": "db", "stopped": true, "spec": {"volumeIds": ["db"], %s}}`, spec)
}

func (w backupSite) addRule(by actor, name, network, action, more string) {
	by.ok("CreateFirewallRule", `{"name": %q, "spec": {"networkId": %q, "action": "FIREWALL_ACTION_%s" %s}}`,
		name, network, action, more)
}

// expectRules compares the actions of the rules that apply to a machine, in the order of their evaluation.
func (w backupSite) expectRules(project, machine, want string) {
	w.t.Helper()
	st := w.current(project)
	m, actions := catalog.Named(&st.Machines, machine), map[uint32]string{}
	for r := range st.RulesFor(m.GetSpec().GetNetworks()[0].GetNetworkId()) {
		if targets, _ := record.Sides(r.GetSpec()); record.MatchesPeers(targets, m) {
			actions[r.GetSpec().GetPriority()] = record.FormatEnum(r.GetSpec().GetAction())
		}
	}
	var got []string
	for _, priority := range slices.Sorted(maps.Keys(actions)) {
		got = append(got, actions[priority])
	}
	if strings.Join(got, " ") != want {
		w.t.Errorf("machine %s/%s has the rules %q, want %q", project, machine, got, want)
	}
}

func TestRestoreKeepsDenyRules(t *testing.T) {
	w := newBackupSite(t)
	shop, lab := w.root.in("shop"), w.root.in("lab")
	shop.ok("CreateNetwork", `{"name": "back"}`)
	w.addMachine(shop, `"networks": [{"networkId": "back"}]`)
	w.addRule(shop, "sql", "back", "ALLOW", `, "to": [{"machineId": "db"}], "ports": [{"first": 5432}]`)
	w.addRule(shop, "rest", "back", "DENY", `, "to": [{"machineId": "db"}]`)
	w.addRule(lab, "rest", "default", "ALLOW", "")
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)

	shop.ok("CopyMachine", `{"name": "db", "copy": "clone", "stopped": true}`)
	w.expectRules("shop", "clone", "deny")
	w.run(shop, "RestoreBackup", `{"name": "machine/db", "newName": "copy"}`)
	w.expectRules("shop", "copy", "deny")
	w.run(lab, "RestoreBackup", `{"name": "machine/shop/db"}`)
	w.expectRules("lab", "db", "allow deny")
	w.run(lab, "RestoreBackup", `{"name": "machine/shop/db", "newName": "moved", "options": {"network": "default"}}`)
	w.expectRules("lab", "moved", "deny allow")
	for _, want := range []string{"allow deny", "deny"} { // In the second round, no rule names the saved ID.
		w.drop("db")
		w.run(shop, "RestoreBackup", `{"name": "machine/db"}`)
		w.expectRules("shop", "db", want)
	}
}

func TestRestoresKeepSystemUUIDAndCopiesReplaceIt(t *testing.T) {
	for _, spec := range []string{"", `, "systemUuid": "8c5f7c1e-3b52-4d0a-9f11-0123456789ab"`} {
		t.Run(spec, func(t *testing.T) {
			w := newBackupSite(t)
			shop := w.root.in("shop")
			w.addMachine(shop, inDefaultNetwork+spec)
			original := record.SystemUUID(w.machineNamed("db"))
			w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
			w.run(shop, "RestoreBackup", `{"name": "machine/db", "newName": "copy"}`)
			shop.ok("CopyMachine", `{"name": "db", "copy": "clone", "stopped": true}`)
			w.drop("db")
			w.run(shop, "RestoreBackup", `{"name": "machine/db"}`)
			for name, keeps := range map[string]bool{"db": true, "copy": false, "clone": false} {
				if got := record.SystemUUID(w.machineNamed(name)); (got == original) != keeps {
					t.Errorf("machine %s has the UUID %s, and the original had %s", name, got, original)
				}
			}
			w.drop("db")
			shop.ok("CreateMachine", newMachine, "heir", `, "systemUuid": "`+original+`"`)
			w.run(shop, "RestoreBackup", `{"name": "machine/db"}`)
			if record.SystemUUID(w.machineNamed("db")) == original {
				t.Error("the restored machine has the UUID of another machine")
			}
		})
	}
}

func TestRestoreGrantsNoWithdrawnAccess(t *testing.T) {
	w := newBackupSite(t)
	admin := w.root.in("shop")
	admin.ok("CreateNetwork", `{"name": "back"}`)
	w.addMachine(admin, `"networks": [{"networkId": "default"}], "ports": [{"clusterPort": 80, "guestPort": 80}]`)
	w.run(admin, "CreateBackup", `{"name": "machine/db"}`)
	w.drop("db")
	w.shop.ok("RestoreBackup", `{"name": "machine/db"}`)
	w.runJobs("needs port 80")

	w.addMachine(admin, `"networks": [{"networkId": "back"}]`)
	admin.ok("UpdateMachine", `{"name": "db", "labels": {"zone": "closed"}}`)
	w.addRule(admin, "closed", "back", "DENY", `, "to": [{"label": "zone=closed"}]`)
	w.run(admin, "RestoreBackup", `{"name": "machine/db", "options": {"replace": true}}`)
	w.expectRules("shop", "db", "deny")
	st := w.current("shop")
	if ports := catalog.Named(&st.Machines, "db").GetSpec().GetPorts(); len(ports) > 0 {
		t.Errorf("the restore published %v", ports)
	}
	if record.Trusted(catalog.Named(&st.Volumes, "db")) {
		t.Error("the restored disk is trusted")
	}
}

func TestRestoreReplacesTheDiskOfAStoppedMachine(t *testing.T) {
	w := newBackupSite(t)
	w.addMachine(w.root.in("shop"), inDefaultNetwork)
	old := catalog.Named(&w.current("shop").Volumes, "db").GetMeta().GetId()
	w.run(w.shop, "CreateBackup", `{"name": "volume/db"}`)
	w.run(w.shop, "RestoreBackup", `{"name": "volume/db", "options": {"replace": true}}`)
	st := w.current("shop")
	restored, disks := catalog.Named(&st.Volumes, "db").GetMeta().GetId(), catalog.Named(&st.Machines, "db").GetSpec().GetVolumeIds()
	if restored == old || !slices.Equal(disks, []string{restored}) {
		t.Errorf("got disks %v, want the restored volume %s instead of %s", disks, restored, old)
	}
}

func TestRestoredMachineDependsOnItsGrants(t *testing.T) {
	w := newBackupSite(t)
	const grants = `{"name": "shop", "spec": {"hostAccess": ["HOST_ACCESS_EMULATION"%s]}}`
	w.root.ok("UpdateProject", grants, `, "HOST_ACCESS_LOW_PORTS"`)
	w.addMachine(w.shop, inDefaultNetwork+`, "ports": [{"clusterPort": 80, "guestPort": 80}]`)
	w.run(w.shop, "CreateBackup", `{"name": "machine/db"}`)
	w.drop("db")
	w.run(w.root.in("shop"), "RestoreBackup", `{"name": "machine/db"}`)
	w.shop.ok("StopMachine", `{"name": "db"}`)
	w.root.ok("UpdateProject", grants, "")
	w.shop.fails("port 80", "StartMachine", `{"name": "db"}`)
}

func TestRestoreKeepsIsolation(t *testing.T) {
	w := newBackupSite(t)
	w.shop.ok("CreateNetwork", `{"name": "back", "spec": {"overlay": {"isolated": true}}}`)
	w.addMachine(w.root.in("shop"), `"networks": [{"networkId": "back"}]`)
	w.run(w.shop, "CreateBackup", `{"name": "machine/db"}`)
	w.root.in("lab").ok("CreateNetwork", `{"name": "back"}`)
	w.root.in("lab").ok("RestoreBackup", `{"name": "machine/shop/db"}`)
	w.runJobs("is isolated in the backup")
}

func TestBackupsFollowIdentity(t *testing.T) {
	w := newBackupSite(t)
	const policy = `{"schedule": "@yearly", "keep": {"last": 1}}`
	backUp := func(volume string) (id string) {
		w.run(w.root, "RunBackupPolicy", `{"name": "p"}`)
		return w.shop.ok("GetBackup", `{"name": "volume/%s"}`, volume).get("id")
	}
	w.root.create("backup-policy", "p", policy)
	w.addVolume("data")
	ofRemoved := backUp("data")
	w.drop("data")
	w.addVolume("data")
	beforeRename := backUp("data")
	w.shop.ok("GetBackup", `{"name": %q}`, ofRemoved)

	w.shop.ok("UpdateVolume", `{"name": "data", "newName": "renamed"}`)
	w.shop.ok("GetBackup", `{"name": "volume/renamed"}`)
	ofRemovedPolicy := backUp("renamed")
	w.shop.fails("not_found", "GetBackup", `{"name": %q}`, beforeRename)

	w.root.ok("DeleteResource", `{"kind": "backup-policy", "name": "p"}`)
	w.root.create("backup-policy", "p", policy)
	backUp("renamed")
	w.shop.ok("GetBackup", `{"name": %q}`, ofRemovedPolicy)
}

func TestBackupJobsIgnoreNamesakes(t *testing.T) {
	w := newBackupSite(t)
	w.addVolume("data")
	w.run(w.shop, "CreateBackup", `{"name": "volume/data"}`)
	for _, tc := range []struct{ method, request, failure string }{
		{"CreateBackup", `{"name": "volume/data"}`, "was removed or replaced"},
		{"RestoreBackup", `{"name": "volume/data", "options": {"replace": true}}`, "is not replaced"},
	} {
		w.shop.ok(tc.method, "%s", tc.request)
		w.drop("data")
		w.addVolume("data")
		w.runJobs(tc.failure)
	}

	w.root.ok("CreateProject", `{"name": "old"}`)
	old := w.root.in("old")
	old.ok("CreateVolume", `{"name": "data", "sizeBytes": 1048576}`)
	w.run(old, "CreateBackup", `{"name": "volume/data"}`)
	w.must(w.store.Volumes.Delete(t.Context(), catalog.Named(&w.current("old").Volumes, "data")))
	old.ok("RestoreBackup", `{"name": "volume/data"}`)
	w.root.ok("DeleteProject", `{"name": "old"}`)
	w.root.ok("CreateProject", `{"name": "old"}`)
	w.runJobs("project old was removed")
	old.fails("an earlier project", "RestoreBackup", `{"name": "volume/data"}`)
}

func TestCheckpointGrantsNoWithdrawnAccess(t *testing.T) {
	w := checkpointed(t)
	w.machine(func(m *catalogv1.Machine) {
		m.Meta.Labels, m.Spec.Networks[0].NetworkId = map[string]string{"zone": "closed"}, "quarantine"
	})
	_, err := call(t, w.machines.ResumeMachine, &argonv1.ResumeMachineRequest{Name: "web", Checkpoint: "then"})
	if !strings.Contains(fmt.Sprint(err), "has left a network") {
		t.Errorf("resume: got %v, want a refusal", err)
	}
	req := &argonv1.CloneMachineRequest{Name: "web", Checkpoint: "then", Clone: "clone"}
	res, err := call(t, w.machines.CloneMachine, req)
	if labels := res.GetMachine().GetMeta().GetLabels(); labels["zone"] != "closed" {
		t.Errorf("the clone has the labels %v, %v; want the labels of its source", labels, err)
	}
}

func TestCheckpointKeepsAntiSpoofing(t *testing.T) {
	w := withRunning(t)
	w.completeCheckpoints()
	w.machine(func(m *catalogv1.Machine) { m.Spec.Networks[0].NoAntiSpoofing = true })
	_, err := call(t, w.machines.CheckpointMachine, &argonv1.CheckpointMachineRequest{Name: "web", Checkpoint: "then"})
	w.must(err)
	w.stopWeb()
	w.machine(func(m *catalogv1.Machine) { m.Spec.Networks[0].NoAntiSpoofing = false })
	res, err := call(t, w.machines.ResumeMachine, &argonv1.ResumeMachineRequest{Name: "web", Checkpoint: "then"})
	w.must(err)
	if res.GetMachine().GetSpec().GetNetworks()[0].GetNoAntiSpoofing() {
		t.Error("the checkpoint has disabled anti-spoofing")
	}
}

const inDefaultNetwork = `"networks": [{"networkId": "default"}]`

func (w backupSite) runPolicy() {
	w.root.create("backup-policy", "p", `{"schedule": "@yearly"}`)
	w.run(w.root, "RunBackupPolicy", `{"name": "p"}`)
}

func (w backupSite) addLAN() {
	w.changeServer("A", func(s *argonv1.Server) { s.Bridges = []string{"br0"} })
	w.root.ok("CreateNetwork", `{"name": "lan", "spec": {"bridged": {"bridge": "br0"}}}`)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"networkIds": ["lan"]}}`)
}

func (w backupSite) addFloatingIP() {
	w.addLAN()
	w.root.in("shop").ok("CreateFloatingIP", `{"name": "ip", "spec": {"networkId": "lan", "ips": ["192.0.2.50"],
		"to": {"machineId": "db", "ports": [{"port": 443}]}}}`)
}

func TestRecoveryRestoresFloatingIPs(t *testing.T) {
	w := newBackupSite(t)
	w.addMachine(w.root.in("shop"), inDefaultNetwork)
	w.addFloatingIP()
	w.runPolicy()
	saved := catalog.Named(&w.current("shop").FloatingIPs, "ip")
	w.must(w.store.FloatingIPs.Delete(t.Context(), saved))
	w.drop("db")
	w.run(w.root, "RecoverBackups", "{}")

	st, want := w.current("shop"), proto.CloneOf(saved.GetSpec())
	want.To.MachineId = catalog.Named(&st.Machines, "db").GetMeta().GetId()
	if got := catalog.Named(&st.FloatingIPs, "ip").GetSpec(); !proto.Equal(got, want) {
		t.Errorf("got floating IP %v, want %v", got, want)
	}
}

func TestRestoreKeepsFloatingIPRoutable(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	w.addMachine(shop, inDefaultNetwork)
	w.addFloatingIP()
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	shop.ok("CreateNetwork", `{"name": "back", "spec": {"overlay": {"isolated": true}}}`)
	shop.ok("RestoreBackup", `{"name": "machine/db", "options": {"replace": true, "network": "back"}}`)
	w.runJobs("is the target of floating IP")
}

func TestRestoreFailsWithoutItsDenyRule(t *testing.T) {
	w := newBackupSite(t)
	shop, lab := w.root.in("shop"), w.root.in("lab")
	shop.ok("CreateNetwork", `{"name": "back"}`)
	w.addMachine(shop, `"networks": [{"networkId": "back"}]`)
	w.addRule(shop, "sql", "back", "ALLOW", `, "ports": [{"first": 5432}]`)
	w.addRule(shop, "rest", "back", "DENY", "")
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	w.addRule(lab, "all", "default", "ALLOW", `, "priority": 1`)
	lab.ok("RestoreBackup", `{"name": "machine/shop/db", "options": {"network": "default"}}`)
	w.runJobs("has no free priority")

	// To a job, a network that is newer than the job is the work of an interrupted attempt.
	lab.ok("RestoreBackup", `{"name": "machine/shop/db"}`)
	lab.ok("CreateNetwork", `{"name": "back"}`)
	w.runJobs("")
	w.expectRules("lab", "db", "allow deny")
}

func TestBackupOfAReplacedPolicyFails(t *testing.T) {
	w := newBackupSite(t)
	const policy = `{"schedule": "@yearly"}`
	w.root.create("backup-policy", "p", policy)
	w.root.ok("RunBackupPolicy", `{"name": "p"}`)
	w.root.ok("DeleteResource", `{"kind": "backup-policy", "name": "p"}`)
	w.root.create("backup-policy", "p", policy)
	w.runJobs("does not exist")
}

func TestDrillHasTheProjectsQuota(t *testing.T) {
	w := newBackupSite(t)
	w.addVolume("data")
	w.runPolicy()
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"quota": {"storageBytes": 1}}}`)
	name := w.root.ok("RecoverBackups", `{"drill": true}`).get("name")
	w.root.fails("already in progress", "RecoverBackups", `{"drill": true}`)
	w.runJobs("1 of 1 backup failed")
	if job := w.root.ok("GetBackupJob", `{"name": %q}`, name); !job.has("quota") {
		t.Errorf("got %s, want an exceeded quota", job)
	}
}

func TestFinishedJobsAreLimited(t *testing.T) {
	w := newBackupSite(t)
	w.addVolume("data")
	for range backupplan.MaxTenantRecords {
		j := backupplan.NewJob(&argonv1.BackupJob{Subject: &argonv1.BackupSubject{Project: "shop"}}, "", time.Now())
		j.State, j.Restricted = record.JobFailed, true
		w.must(w.store.BackupJobs.Create(t.Context(), j))
	}
	w.shop.fails("too many backup jobs", "CreateBackup", `{"name": "volume/data"}`)
	w.root.in("shop").ok("CreateBackup", `{"name": "volume/data"}`)
}

func TestRestoreChecksNetworkBoot(t *testing.T) {
	w := newBackupSite(t)
	w.addLAN()
	shop := w.root.in("shop")
	w.addMachine(shop, `"networks": [{"networkId": "lan"}], "model": {"boot": "BOOT_FROM_NETWORK"}`)
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	shop.ok("RestoreBackup", `{"name": "machine/db", "newName": "copy", "options": {"network": "default"}}`)
	w.runJobs("requires a boot URL")
}

func (w backupSite) volumeNamed(name string) *catalogv1.Volume {
	return catalog.Named(&w.current("shop").Volumes, name)
}

func (w backupSite) machineNamed(name string) *catalogv1.Machine {
	return catalog.Named(&w.current("shop").Machines, name)
}

func TestRestoreInPlaceFollowsRenames(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	w.addMachine(shop, inDefaultNetwork)
	w.addVolume("media")
	shop.ok("UpdateVolume", `{"name": "media", "labels": {"backup": "exclude"}}`)
	shop.attach("db", "media")
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	shop.ok("UpdateMachine", `{"name": "db", "newName": "pg", "labels": {"env": "prod"}}`)
	shop.ok("UpdateVolume", `{"name": "db", "newName": "root", "replicas": 1, "labels": {"env": "prod"}}`)
	w.addVolume("db")
	w.addVolume("pg")
	for range 2 { // The second restore replaces a restored disk.
		before := w.current("shop")
		w.run(shop, "RestoreBackup", `{"name": "machine/pg", "options": {"replace": true}}`)
		for _, name := range []string{"db", "pg", "media", "root"} {
			if kept := before.Volumes.Has(w.volumeNamed(name).GetMeta().GetId()); kept != (name != "root") {
				t.Errorf("volume %s: got kept = %v", name, kept)
			}
		}
		m, root := w.machineNamed("pg"), w.volumeNamed("root")
		disks := []string{root.GetMeta().GetId(), w.volumeNamed("media").GetMeta().GetId()}
		if !slices.Equal(m.GetSpec().GetVolumeIds(), disks) || m.GetMeta().GetLabels()["env"] != "prod" {
			t.Errorf("got machine %v, want the disks %v and the current labels", m, disks)
		}
		if root.GetDesiredReplicas() != 1 || root.GetMeta().GetLabels()["env"] != "prod" {
			t.Errorf("got volume %v, want the current replica count and labels", root)
		}
	}
}

func TestRestoreInPlaceSparesOtherVolumes(t *testing.T) {
	for name, change := range map[string]func(backupSite){
		"namesake": func(w backupSite) {
			w.drop("db")
			w.addVolume("db")
		},
		"app without instances": func(w backupSite) {
			w.must(w.store.Machines.Delete(w.t.Context(), w.machineNamed("db")))
			spec := &argonv1.AppSpec{Volumes: []*argonv1.AppVolume{{Name: "db"}}}
			w.must(w.store.Apps.Create(w.t.Context(), &catalogv1.App{Meta: w.current("shop").NewMeta("web"), Spec: spec}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newBackupSite(t)
			shop := w.root.in("shop")
			w.addMachine(shop, inDefaultNetwork)
			w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
			change(w)
			id := w.volumeNamed("db").GetMeta().GetId()
			w.run(shop, "RestoreBackup", `{"name": "machine/db", "options": {"replace": true}}`)
			if w.volumeNamed("db").GetMeta().GetId() != id {
				t.Error("the volume was replaced")
			}
		})
	}
}

func TestLastBackupOfARemovedDiskStays(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	w.root.create("backup-policy", "p", `{"schedule": "@yearly", "keep": {"last": 1}}`)
	w.addMachine(shop, inDefaultNetwork)
	var ids []string
	for range 2 {
		w.addVolume("data")
		shop.attach("db", "data")
		for range 2 {
			w.run(w.root, "RunBackupPolicy", `{"name": "p"}`)
			ids = append(ids, shop.ok("GetBackup", `{"name": "machine/db"}`).get("id"))
		}
		shop.ok("UpdateMachine", `{"name": "db", "detach": ["data"]}`)
		w.drop("data")
	}
	shop.fails("not_found", "GetBackup", `{"name": %q}`, ids[0])
	shop.ok("GetBackup", `{"name": %q}`, ids[1])
}

const lanWithSubnet = `{"name": "lan", "spec": {"bridged":
	{"bridge": "br0", "subnets": ["192.0.2.0/24"], "range": "192.0.2.100-192.0.2.150"}}}`

func TestCopiesLeaveRulesOfSharedNetworkAlone(t *testing.T) {
	w := newBackupSite(t)
	w.changeServer("A", func(s *argonv1.Server) { s.Bridges = []string{"br0"} })
	w.root.ok("CreateNetwork", lanWithSubnet)
	w.root.ok("UpdateProject", `{"name": "shop", "spec": {"networkIds": ["lan"], "hostAccess": ["HOST_ACCESS_EMULATION"]}}`)
	w.addMachine(w.root.in("shop"), `"networks": [{"networkId": "lan", "addresses": ["192.0.2.9"]}]`)
	w.addRule(w.root, "by-address", "lan", "DENY", `, "from": [{"subnet": "192.0.2.9"}]`)
	w.run(w.shop, "CreateBackup", `{"name": "machine/db"}`)
	w.run(w.shop, "RestoreBackup", `{"name": "machine/db", "newName": "copy"}`)
	w.shop.ok("CopyMachine", `{"name": "db", "copy": "clone", "stopped": true}`)
	if rule := catalog.Named(&w.current("").Firewall, "by-address"); len(rule.GetSpec().GetFrom()) != 1 {
		t.Errorf("a tenant has changed the rule to %v", rule)
	}
}

func TestCopiesInBridgedNetworkKeepDenyRuleByAddress(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	w.changeServer("A", func(s *argonv1.Server) { s.Bridges = []string{"br0"} })
	shop.ok("CreateNetwork", lanWithSubnet)
	w.addMachine(shop, `"networks": [{"networkId": "lan", "addresses": ["192.0.2.9"]}]`)
	w.addRule(shop, "by-address", "lan", "DENY", `, "from": [{"subnet": "192.0.2.9"}]`)
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	w.run(shop, "RestoreBackup", `{"name": "machine/db", "newName": "copy"}`)
	shop.ok("CopyMachine", `{"name": "db", "copy": "clone", "stopped": true}`)
	covers := func(name string) {
		t.Helper()
		rule := catalog.Named(&w.current("shop").Firewall, "by-address")
		if rule == nil || !record.MatchesPeers(rule.GetSpec().GetFrom(), w.machineNamed(name)) {
			t.Errorf("got %v, want a rule that covers the machine %s", rule, name)
		}
	}
	covers("copy")
	covers("clone")
	shop.ok("DeleteFirewallRule", `{"name": "by-address"}`)
	w.run(shop, "RestoreBackup", `{"name": "machine/db", "newName": "later"}`)
	covers("later")
}

func TestRestoreCoversRulesOfOtherMachines(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	w.addMachine(shop, inDefaultNetwork)
	shop.ok("CopyMachine", `{"name": "db", "copy": "guest", "stopped": true}`)
	w.addRule(shop, "by-name", "default", "DENY", `, "egress": true, "to": [{"machineId": "db"}]`)
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	w.drop("db")
	shop.ok("DeleteFirewallRule", `{"name": "by-name"}`)
	w.run(shop, "RestoreBackup", `{"name": "machine/db"}`)
	w.expectRules("shop", "guest", "deny")
	w.expectRules("shop", "db", "deny")

	address := w.machineNamed("db").GetSpec().GetNetworks()[0].GetAddresses()[0]
	w.addRule(shop, "by-address", "default", "DENY", fmt.Sprintf(`, "egress": true, "to": [{"subnet": %q}]`, address))
	w.run(shop, "RestoreBackup", `{"name": "machine/db", "newName": "copy"}`)
	shop.ok("CopyMachine", `{"name": "db", "copy": "clone", "stopped": true}`)
	for _, name := range []string{"copy", "clone"} {
		if rule := shop.ok("GetFirewallRule", `{"name": "by-address"}`); !regexp.MustCompile(`"machineId":\s*"` + name + `"`).MatchString(string(rule)) {
			t.Errorf("got %s, want a rule that covers the %s", rule, name)
		}
	}
}

func TestFailedRestoreNamesItsLeftovers(t *testing.T) {
	w := newBackupSite(t)
	shop := w.root.in("shop")
	shop.ok("CreateNetwork", `{"name": "back"}`)
	w.addMachine(shop, `"networks": [{"networkId": "back"}]`)
	w.run(shop, "CreateBackup", `{"name": "machine/db"}`)
	w.root.ok("UpdateProject", `{"name": "lab", "spec": {"quota": {"storageBytes": 1}}}`)
	w.root.in("lab").ok("RestoreBackup", `{"name": "machine/shop/db"}`)
	w.runJobs("kept: network back")
}

func TestTargetKeepsServingItsUsers(t *testing.T) {
	w := newBackupSite(t)
	w.root.create("backup-policy", "p", `{"schedule": "@yearly", "keep": {"last": 1}}`)
	appendOnly := resourceField("backup-target", `"name": "t"`, `{"appendOnly": true}`)
	w.root.fails("pause backup policy p", "UpdateResource", "{%s}", appendOnly)
	w.root.ok("DeleteResource", `{"kind": "backup-policy", "name": "p"}`)
	w.root.ok("UpdateResource", "{%s}", appendOnly)

	w.addVolume("data")
	v := proto.CloneOf(catalog.Named(&w.current("shop").Volumes, "data"))
	v.Restore = &argonv1.VolumeRestore{Target: "t"}
	w.must(w.store.Volumes.Put(t.Context(), v))
	w.root.fails("live restore of volume shop/data", "DeleteResource", `{"kind": "backup-target", "name": "t"}`)
}
