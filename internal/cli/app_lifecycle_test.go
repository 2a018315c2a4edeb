package cli

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/redact"
)

func TestAppLifecycleFlags(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const run, update = "app run q --image app --no-wait ", "app update p --no-wait "
	a.argon("", strings.Fields("app run p --image app --no-wait --volume data:/data --health tcp:80 --health-retries 5 --depends-on q:healthy,optional")...)
	for command, want := range map[string]string{
		run + "--depends-on p":                         "dependency cycle: q -> p -> q",
		run + "--depends-on p:completed":               "is not a job",
		run + "--depends-on x --depends-on x":          "listed twice",
		run + "--depends-on x:ready":                   "invalid --depends-on",
		run + "--health-interval 1s":                   "the image has no HEALTHCHECK",
		run + "--health none --health-retries 1":       "disabled check",
		run + "--health exec:[]":                       "invalid --health",
		run + "--singleton --update-order start-first": "a singleton never",
		run + "--job --update-order stop-first":        "no rolling updates",
		update + "--update-order start-first":          "same volume",
		update + "--health-timeout -1s":                "health.timeout: invalid value",
		"volume rename data other":                     "app p",
	} {
		if r := runArgon(a.dir, "", strings.Fields(command)...); r.code == 0 || !strings.Contains(r.err, want) {
			t.Errorf("%s: exit code %d, %q; want an error with %q", command, r.code, r.err, want)
		}
	}
	a.argon("", strings.Fields(update+`--health exec:["/probe","-q"] --health-restart=false --remove-depends-on q --depends-on db`)...)
	shown := runArgon(a.dir, "", "app", "show", "p").out
	for _, want := range []string{"exec:/probe -q, retries 5, no restart", "  db:started", "auto (stop-first)"} {
		if !strings.Contains(shown, want) {
			t.Errorf("app show lacks %q:\n%s", want, shown)
		}
	}
}

func TestBackupHooks(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	const update = "app update db --no-wait "
	db := func() *catalogv1.App { return catalog.Named(&a.state().Apps, "db") }
	a.expect("", "app run db --image app --no-wait --backup-before lock", 0, "")
	a.expect("", update+"--backup-after unlock --backup-timeout 2m", 0, "")
	a.expect("", "app show db", 0, "before: lock, after: unlock, timeout: 2m")
	if db().GetRevision() != 1 {
		t.Error("a change of the hooks started a rolling update")
	}
	if text := fmt.Sprint(redact.Message(db())); strings.Contains(text, `lock"`) {
		t.Errorf("a support bundle would contain the hooks: %s", text)
	}
	a.expect("", update+"--backup-timeout 2h", 1, "backup_hooks.timeout: invalid value")
	a.expect("", update+"--backup-before "+strings.Repeat("x", 20000), 1, "limit")
	a.expect("", update+"--env A=1 --backup-before= --backup-after=", 0, "")
	a.expect("", "app rollback db --no-wait", 0, "")
	a.expect("", update+"--backup-timeout 2m", 1, "requires a backup hook")
	a.expect("{kind: app, name: b, spec: {backupHooks: {before: [x]}, template: {container: {bus: true}}}}", applyStdin, 1, "cannot have backup hooks")

	a.must(a.parts.Store.Txn().Create(&catalogv1.Machine{
		Meta: &argonv1.Meta{Name: "db-1"}, InstanceOf: &argonv1.InstanceOf{AppId: db().GetMeta().GetId(), Number: 1},
		Spec: &argonv1.MachineSpec{Container: &argonv1.Container{Devices: []*argonv1.ContainerDevice{{HostPath: "/dev/fuse"}}}},
	}).Commit(t.Context()))
	a.expect("", update+"--backup-before lock", 1, "still has instances with devices")
}

func TestScheduleAndTagsAreShown(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "app run cron --image app --no-wait --schedule @daily --time-zone Europe/Berlin", 0, "")
	a.expect("", "app show cron", 0, "@daily (Europe/Berlin)")
	image := proto.CloneOf(catalog.Named(&a.state().Images, "app"))
	image.Tags = []string{"example.com/app:1", "example.com/app:latest"}
	a.must(a.parts.Store.Txn().Put(image).Commit(t.Context()))
	a.expect("", "image ls", 0, "example.com/app:1,example.com/app:latest")
}
