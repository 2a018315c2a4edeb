package backupjob

import (
	"cmp"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/firewall"
)

func appWith(t *testing.T, spec string) *catalogv1.App {
	t.Helper()
	app := &catalogv1.App{Spec: &argonv1.AppSpec{}, Desired: desiredRunning}
	if err := prototext.Unmarshal([]byte(spec), app.Spec); err != nil {
		t.Fatal(err)
	}
	return app
}

func planOver(old *catalogv1.App) *plan {
	return &plan{restorer: &restorer{restoreJob: &restoreJob{}}, old: backupplan.Workload{App: old}}
}

func TestRestoreInPlaceKeepsRestrictions(t *testing.T) {
	const plain = `template {container {}}`
	for name, tc := range map[string]struct {
		saved, current string
		// want defaults to current.
		want  string
		stops bool
	}{
		"sysctl":          {saved: `template {container {sysctls {key: "a" value: "1"}}}`, current: plain},
		"consent":         {saved: `allow_messaging: ["a", "b"]`, current: `allow_messaging: "a"`},
		"messaging group": {saved: `template {container {messaging_group: "a"}}`, current: plain},
		"share access":    {saved: `template {container {export {}}}`, current: plain},
		"privileges":      {saved: `template {container {capabilities: "SYS_PTRACE" devices {}}}`, current: plain},
		"hardening": {
			saved:   plain,
			current: `template {container {read_only: true no_new_privileges: true drop_capabilities: "ALL"}}`,
		},
		"spoofing": {
			saved:   `template {networks {no_anti_spoofing: true allowed_ips: "a" allowed_macs: "b" trunk_vlans: 1}}`,
			current: `template {networks {}}`,
		},
		"hooks":         {current: `backup_hooks {before: "sync"}`},
		"placement":     {saved: `zone: "a"`, current: `zone: "b"`},
		"volume mount":  {saved: `volumes {name: "v"}`, current: `volumes {name: "v" read_only: true}`},
		"removed share": {saved: `template {shares {name: "s"}}`, current: `template {}`, stops: true},
		"read-only share": {
			saved:   `template {shares {name: "s" path: "/old"}}`,
			current: `template {shares {name: "s" path: "/new" read_only: true}}`,
			want:    `template {shares {name: "s" path: "/old" read_only: true}}`,
		},
		"host network": {
			saved: `template {container {host_network: true}}`, current: `template {networks {network_id: "n"} container {}}`,
		},
		"external share": {
			saved:   `template {shares {external: "nas" path: "/a"}}`,
			current: `template {shares {external: "nas" sub_path: "a" path: "/a"}}`, want: `template {}`, stops: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			app, p := appWith(t, tc.saved), planOver(appWith(t, tc.current))
			if err := p.keepAppRestrictions(app); err != nil {
				t.Fatal(err)
			}
			p.stopIfMountDropped(appWith(t, tc.saved), app)
			want, stopped := appWith(t, cmp.Or(tc.want, tc.current)).GetSpec(), app.GetDesired() == desiredStopped
			if !proto.Equal(app.GetSpec(), want) || stopped != tc.stops || len(p.notes) == 0 {
				t.Errorf("got %v with the notes %q; want %v, stopped = %v and a note", app, p.notes, want, tc.stops)
			}
		})
	}
}

func TestMemoryIsNotRestoredIntoALeftNetwork(t *testing.T) {
	p, saved := planOver(nil), &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{{NetworkId: "left"}}}
	p.old.Machine = &catalogv1.Machine{Spec: &argonv1.MachineSpec{}}
	p.definition = &catalogv1.BackupDefinition{Checkpoint: &catalogv1.Checkpoint{}}
	if err := p.keepRestrictions(saved); reasonOf(err) != resource.ReasonUnsuitable {
		t.Errorf("got %v, want a refusal", err)
	}
}

func TestRestoredAppSucceedsItsDeletedInstances(t *testing.T) {
	st, p, app := catalog.NewState(), planOver(nil), appWith(t, "instances: 1")
	app.Meta = &argonv1.Meta{Id: "old", Name: "web"}
	p.definition, p.workloadID = &catalogv1.BackupDefinition{App: app}, "new"
	deleted := record.PendingInstance("old", "web-1")
	if _, successors := p.instances(st, app); successors[deleted] != record.PendingInstance("new", "web-1") {
		t.Errorf("got the successors %v, want one for %s", successors, deleted)
	}
	if !firewall.IsAbsent(st, record.MachinePeer(deleted), "n") {
		t.Error("the instance of a removed app is not absent, so a successor would not inherit its allow rules")
	}
}

func TestCopyDoesNotWriteToTheOriginalsExternalShare(t *testing.T) {
	for _, tc := range []struct {
		to, mount string
		want      argonv1.DesiredState
	}{
		{"copy", `external: "nas"`, desiredStopped},
		{"copy", `external: "nas" read_only: true`, desiredRunning},
		{"web", `external: "nas"`, desiredRunning},
	} {
		p, app := planOver(nil), appWith(t, "template {shares {"+tc.mount+"}}")
		p.backup, p.to = &argonv1.Backup{Subject: &argonv1.BackupSubject{Name: "web"}}, &argonv1.BackupSubject{Name: tc.to}
		app.Desired = desiredRunning
		if p.stopIfSharingFiles(app); app.GetDesired() != tc.want {
			t.Errorf("%s with %s: got %v, want %v", tc.to, tc.mount, app.GetDesired(), tc.want)
		}
	}
}
