package e2e_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// startShop runs an app with a secret, a volume and backup hooks, in a network with a firewall rule.
func startShop(c *backupCluster) {
	c.do("secret set password --file", c.File("open-sesame"))
	c.do("network create shop")
	c.do("app run web --network shop --label env=prod --secret password --volume webdata:/data,size=64MiB --publish 8081:80", harness.Program(c.t),
		"--backup-before", `["/web", "add", "/data/before"]`, "--backup-after", `["/web", "add", "/data/after"]`)
	c.do("firewall create no-ssh --network shop --to web-1 --port 22 --deny")
	c.expectPage("/add", "1")
}

func (c *backupCluster) expectPage(path, want string) {
	c.t.Helper()
	var page string
	c.Eventually("the app responds", func() bool {
		page = c.Get("http://" + net.JoinHostPort(c.s.Address, "8081") + path)
		return page != ""
	})
	c.contains(page, want)
}

// checkShop expects the state of the app between the hooks of its nth backup.
func checkShop(c *backupCluster, n int) {
	c.t.Helper()
	c.expectPage("/file/run/secrets/password", "open-sesame")
	c.expectPage("/file/data/before", "<nil>")
	after := "no such file"
	if n > 1 {
		after = fmt.Sprintf(" %d <nil>", n-1)
	}
	c.expectPage("/file/data/after", after)
	c.expectPage("/add", "2")
	c.contains(c.do("firewall ls"), "no-ssh")
	if rule := c.do("firewall show no-ssh"); !strings.Contains(rule, "web-1") || strings.Contains(rule, "no machine") {
		c.t.Errorf("the rule does not apply to the restored instance:\n%s", rule)
	}
}

// TestBackupApp runs a drill, restores an app in place, and recovers it in another cluster.
func TestBackupApp(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	site := devcluster.Options{Servers: 1, Netns: true}
	c := newBackupCluster(t, site)
	startShop(c)
	c.do("share create home --size 320MiB --label env=prod")
	c.do("backup policy create nightly --schedule @yearly --select env=prod")
	c.do("backup policy run nightly")
	c.contains(c.do("backup show app/web"), "quiesced")
	c.expectPage("/file/data/after", "<nil>")
	c.expectPage("/add", "2")

	c.contains(c.job("drill").GetResult(), "2 backups")
	if projects := c.do("project ls"); strings.Contains(projects, "drill") {
		t.Errorf("the drill left its project:\n%s", projects)
	}

	c.do("app update web --backup-before", `["/web", "fail"]`)
	c.fails("backup create app/web", "exit status 3")
	c.do("app stop web")
	c.do("secret set password --file", c.target.KeyFile)
	c.contains(c.job("restore app/web --replace").GetWarnings(), "secret password has changed")
	checkShop(c, 1)
	c.expectNoLeftovers()

	other := c.another(site)
	other.job("recover")
	checkShop(other, 1)
	other.contains(other.do("backup recover"), "skipped")
	other.job("restore app/web --as twin --stopped")
	if images := other.do("image ls"); strings.Count(images, "\n") != 2 {
		t.Errorf("want one image for both restores:\n%s", images)
	}
	other.Running(other.s, "home")
	other.contains(shareView(other.Cluster, other.s, "home").GetStatus().GetAddresses(), fmt.Sprint(shareView(c.Cluster, c.s, "home").GetStatus().GetAddresses()))
}

// TestRecoverRelatedApps recovers jobs that use a service's volume, and a member of its messaging group.
func TestRecoverRelatedApps(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	site := devcluster.Options{Servers: 1, Netns: true}
	c := newBackupCluster(t, site)
	const volume = " --volume data:/data,size=64MiB"
	for _, job := range []string{"seed", "init"} {
		c.do("app run --job "+job+volume, harness.Program(t), "--", "add", "/data/number")
	}
	c.do("app run web --depends-on init:completed --allow-messaging member --publish 8081:80"+volume, harness.Program(t))
	c.do("app run member --messaging-group web", harness.Program(t))
	c.expectPage("/file/data/number", " 2 <nil>")
	c.do("backup policy create nightly --schedule @yearly")
	c.do("backup policy run nightly")
	c.contains(c.job("create app/seed").GetWarnings(), "volume data is not in this backup")

	other := c.another(site)
	other.job("restore app/seed") // The stopped job must not create an empty volume.
	other.contains(other.job("restore app/member --as alone --stopped").GetWarnings(), "not in the messaging group")
	other.contains(other.job("recover").GetWarnings(), "newer manual backups")
	other.expectPage("/file/data/number", " 3 <nil>") // Only the job that web depends on has run again.
	other.Running(other.s, "member-1")
	other.do("app rm seed --yes")
	other.job("restore app/seed") // A stopped job can be restored while web uses the volume.

	c.do("app update member --depends-on seed:completed --no-wait")
	c.do("backup policy run nightly")
	other.do("app rm seed --yes")
	other.job("recover") // The job waits for the volume, which web is using.
	other.contains(other.do("app show seed -o json"), "DESIRED_STATE_RUNNING")
	other.expectPage("/file/data/number", " 3 <nil>")
}

// TestBackupResumesAfterUpdate checks that a resumed job does not combine old data with a new definition.
func TestBackupResumesAfterUpdate(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := newBackupCluster(t, devcluster.Options{Servers: 1, Netns: true})
	startShop(c)
	c.do("backup target set offsite --bandwidth 64KiB")
	j := c.AwaitBackupJob(c.s, c.job("create app/web --no-wait"), uploading)
	c.do("backup target set offsite --bandwidth 1GiB")
	c.do("app update web --env SCHEMA=2")
	c.expectPage("/add", "2")
	must(t, c.s.Reload())
	c.contains(c.AwaitBackupJob(c.s, j, nil).GetState(), "SUCCEEDED")
	c.do("app stop web")
	c.job("restore app/web --replace")
	c.expectPage("/add", "3")
}

// migrateWhileFrozen moves a machine away from the server that has frozen its file systems and would thaw them.
func (c *backupCluster) migrateWhileFrozen(name string) {
	home := c.ByName(c.Running(c.s, name))
	ctx, thaw := context.WithCancel(c.t.Context())
	defer thaw()
	frozen, err := c.API(home).Machines.QuiesceMachine(ctx, &argonv1.QuiesceMachineRequest{Name: name})
	must(c.t, err)
	if !frozen.Receive() {
		c.t.Fatalf("freeze machine %s: %v", name, frozen.Err())
	}
	c.Migrate(c.s, name, c.Other(home.Name))
}

// TestBackupDisaster backs up PostgreSQL in a Debian machine under load, an app and a share. It destroys
// the cluster, and recovers everything in a new one from the target and the key.
func TestBackupDisaster(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	debian, site := harness.DebianImage(t), devcluster.Options{Servers: 3, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(20 * time.Second)}}
	c := newBackupCluster(t, site)
	c.do("image import debian", debian)
	c.do("machine create db --image debian --memory 512MiB --publish 5432:5432 --label env=prod --user alice --ssh-key", newSSHLogin(c.Cluster, "alice").public())
	startShop(c)
	c.do("share create home --size 320MiB --label env=prod")
	c.do("image import nfs", harness.NFSImage(t))
	c.do("machine create client --image nfs --memory 160MiB --label env=prod")
	c.do("share allow home machine/client")
	inShare := func(c *backupCluster, command string) {
		c.Running(c.s, "client")
		client := newShareClient(c.Cluster, c.s, "client")
		client.mount(shareView(c.Cluster, c.s, "home"))
		client.must(command)
	}
	inShare(c, "echo precious >/mnt/home/file && sync")

	db := &database{t: t, c: c.Cluster, url: databaseAt(c.s)}
	db.prepare()
	stop := db.write()
	defer stop()
	c.do("backup policy create nightly --schedule @yearly --select env=prod")
	var committed int64
	for round := range 2 { // The second backup is incremental.
		if round == 1 {
			c.migrateWhileFrozen("db")
		}
		start := db.confirmed.Load()
		c.Eventually("transactions are committed", func() bool { return db.confirmed.Load() > start+200 })
		committed = db.confirmed.Load()
		t.Log(c.do("backup policy run nightly"))
	}
	c.contains(c.do("backup show machine/db"), "frozen")
	stop()
	for _, s := range c.Servers() {
		must(t, s.Kill(t.Context()))
	}
	for _, s := range c.Servers() {
		must(t, os.RemoveAll(s.Dir))
	}

	c = c.another(site)
	t.Log(c.do("backup recover"))
	checkShop(c, 2)
	inShare(c, "grep precious /mnt/home/file")
	db = &database{t: t, c: c.Cluster, url: databaseAt(c.s)}
	db.retry("the restored database responds", func(ctx context.Context, conn *pgx.Conn) error {
		var found int64
		err := conn.QueryRow(ctx, "SELECT count(*) FROM t WHERE n <= $1", committed).Scan(&found)
		if err == nil && found != committed {
			t.Errorf("found %d of the %d transactions that were committed before the backup", found, committed)
		}
		return err
	})
}

// A restore must not report success for a workload that cannot start.
func TestRestoreOfFailingApp(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := newBackupCluster(t, devcluster.Options{Servers: 1, Netns: true})
	c.do("app run broken --no-wait --entrypoint /missing", harness.Program(t))
	c.job("create app/broken")
	c.fails("backup restore app/broken --as copy", "the workload has not started")
	c.job("restore app/broken --as stopped --stopped")
}

// The backup of a paused update also has the last working image, which the other cluster lacks.
func TestRestoreOfPausedUpdate(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	site := devcluster.Options{Servers: 1, Netns: true}
	c := newBackupCluster(t, site)
	c.do("secret set password --file", c.File("works"))
	c.do("app run web --volume data:/data,size=64MiB --publish 8081:80 --secret password", harness.Program(t))
	c.expectPage("/add", "1")
	c.fails("app update web "+shellImage(t)+" -- false", "update paused")
	c.fails("secret set password --file "+c.File("untested"), "update paused")
	c.job("create app/web")

	other := c.another(site)
	other.fails("backup restore app/web", "argon app rollback web")
	other.do("app rollback web")
	other.expectPage("/add", "2")
	other.expectPage("/file/run/secrets/password", "works")
}

func TestRestoreMountsNoOtherShare(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := newBackupCluster(t, devcluster.Options{Servers: 1, Netns: true})
	const createShare, removeShare = "share create home --size 320MiB", "share rm home --yes"
	c.do(createShare)
	c.do("volume create disk --size 1MiB")
	c.do("machine create vm --volume disk --share home:/mnt --stopped")
	c.job("create share/home")
	c.job("create machine/vm")
	c.do("machine rm vm --yes")
	c.do(removeShare)

	c.do(createShare)
	c.contains(c.job("restore machine/vm --as stranger").GetWarnings(), "share home is not mounted")
	c.do(removeShare) // This fails while a machine has access.
	c.job("restore share/home")
	c.job("restore machine/vm --as heir")
	c.fails(removeShare, "heir")
}
