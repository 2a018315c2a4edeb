package e2e_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// These constants are the inputs that the test gives to cloud-init, in addition to the user name
// and the SSH key. networkConfig sets the name of the network interface. The interface gets that
// name only if cloud-init has read the configuration.
const (
	userData = `#cloud-config
write_files:
- path: /srv/given
  content: by the user
runcmd:
- [touch, /etc/cloud/cloud-init.disabled]
`
	// networkConfig is the configuration of Debian's cloud images plus one static address.
	networkConfig = `version: 2
ethernets:
  eth0:
    dhcp4: true
    dhcp4-overrides: {use-domains: true}
    addresses: [192.0.2.99/24]
`
)

// TestDebian runs a real Debian guest. The guest is built from Debian's packages, and is unmodified
// except that some files are omitted. The test configures the guest with cloud-init, and freezes
// its file systems for a snapshot.
//
// Another machine then connects by name to the guest's PostgreSQL server, which runs with fsync on.
// All transactions must succeed while the guest is live-migrated. Finally, the cluster server that
// runs the guest is killed, and every acknowledged COMMIT must survive.
func TestDebian(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("builds and boots a full Debian system")
	}
	d := newDebian(t)
	d.checkCloudInit(t)
	d.checkSnapshotFreeze(t)
	d.keepsTime(t)
	d.migratesUnderLoad(t)
	d.losesServer(t)
}

// debian is the fixture of TestDebian.
type debian struct {
	c    *harness.Cluster
	home *devcluster.Server // the server that runs the machine
	user *sshLogin
	db   *database
	// The app field is the SSH login for the machine that acts as the database client. The name
	// field is the database's host name. If Argon networks are unavailable, the client runs on the
	// database machine itself.
	app  *sshLogin
	name string
	// machines is the number of machines.
	machines int
}

func newDebian(t *testing.T) *debian {
	t.Helper()
	c := harness.Up(t, devcluster.Options{Servers: 3, Netns: devcluster.HasNetns()})
	s := c.S(1)
	c.Argon(s, "image", "import", "debian", harness.DebianImage(t))
	alice, dir := newSSHLogin(c, "alice"), t.TempDir()
	given, network := filepath.Join(dir, "user-data"), filepath.Join(dir, "network-config")
	must(t, os.WriteFile(given, []byte(userData), 0o600))
	must(t, os.WriteFile(network, []byte(networkConfig), 0o600))
	c.Argon(s, "machine", "create", "db", "--image", "debian", "--no-wait", "--cpus", "2", "--memory", "512MiB",
		"--publish", "5432:5432", "--publish", "2222:22",
		"--user", alice.user, "--ssh-key", alice.public(), "--user-data", given, "--network-config", network)
	d := &debian{c: c, user: alice, db: &database{t: t, c: c}, app: alice, name: "$(hostname -I | cut -d' ' -f1)", machines: 1}
	if devcluster.HasNetns() {
		d.app, d.name, d.machines = newSSHLogin(c, "bob"), "db", 2
		c.Argon(s, "machine", "create", "app", "--image", "debian", "--no-wait", "--memory", "384MiB",
			"--publish", "2223:22", "--user", d.app.user, "--ssh-key", d.app.public(), "--network-config", network)
		d.app.setAddress(s, "2223")
	}
	c.Healthy(s, "db") // creating the disk on two servers takes a while on a slow host
	d.home = c.ByName(c.Running(s, "db"))
	d.connectRemotely()
	return d
}

// connectRemotely points the clients at the published ports of a server that does not run the
// machine, and returns that server.
func (d *debian) connectRemotely() *devcluster.Server {
	other := d.c.Other(d.home.Name)
	d.user.setAddress(other, "2222")
	d.db.url = databaseAt(other)
	return other
}

// checkCloudInit checks that the user, the SSH key and the user data were applied, and that the
// cluster shows the information that the guest reports.
func (d *debian) checkCloudInit(t *testing.T) {
	d.user.eventually(t, "cat /srv/given", "by the user")
	for command, want := range map[string]string{
		"hostname":                               "db",
		"id -un":                                 "alice",
		"cut -d' ' -f1,2 ~/.ssh/authorized_keys": d.user.public(),
	} {
		if out := d.user.mustRun(t, command); out != want {
			t.Errorf("%s: %q, want %q", command, out, want)
		}
	}
	// The last stage of cloud-init has run, so no part of it will run again.
	d.user.eventually(t, "ls /etc/cloud/cloud-init.disabled", "/etc/cloud/cloud-init.disabled")
	other := d.connectRemotely()
	d.c.Eventually("the machine's addresses are shown", func() bool {
		return strings.Contains(d.c.Argon(other, "machine", "ls"), "192.0.2.99")
	})
	show := d.c.Argon(other, "machine", "show", "db")
	for _, want := range []string{"Debian GNU/Linux", "user alice, 1 SSH keys"} {
		if !strings.Contains(show, want) {
			t.Errorf("output does not contain %q:\n%s", want, show)
		}
	}
}

// checkSnapshotFreeze checks that a machine snapshot has a frozen file system that needs no journal
// recovery, while a volume snapshot is only crash-consistent.
func (d *debian) checkSnapshotFreeze(t *testing.T) {
	other := d.connectRemotely()
	d.c.Argon(other, "machine", "snapshot", "db", "quiet")
	d.user.mustRun(t, "echo goes on >~/after && sync")     // the file systems are thawed
	d.c.Argon(other, "snapshot", "create", "db", "abrupt") // a volume snapshot does not involve the guest
	if needsRecovery(t, d.c, other, "quiet") || !needsRecovery(t, d.c, other, "abrupt") {
		t.Error("want a clean file system in the machine snapshot, and one that needs recovery in the volume snapshot")
	}
}

// keepsTime checks that the guest's clock is corrected after a suspend, although the guest runs no
// time synchronization.
func (d *debian) keepsTime(t *testing.T) {
	other := d.connectRemotely()
	behind := func() time.Duration {
		// Take the timestamp before the guest reads its clock, so that a slow response cannot make
		// the guest's clock appear further behind than it is.
		requested := time.Now()
		seconds, err := strconv.ParseFloat(d.user.mustRun(t, "date +%s.%N"), 64)
		must(t, err)
		return requested.Sub(time.Unix(0, int64(seconds*1e9)))
	}
	before := behind()
	began := time.Now()
	d.c.Argon(other, "machine", "suspend", "db")
	d.c.Argon(other, "machine", "resume", "db")
	d.home = d.c.ByName(d.c.Running(other, "db"))
	suspended := time.Since(began)
	d.connectRemotely()
	d.user.eventually(t, "echo goes on", "goes on")
	d.c.Eventually("the guest's clock is set", func() bool { return strings.Contains(d.c.Argon(other, "events"), "machine-clock-set") })
	if after := behind(); after-before > suspended/2 {
		t.Errorf("guest clock is %v behind after a suspend of about %v; it was %v behind before", after, suspended, before)
	}
}

// needsRecovery reports whether the superblock in a snapshot says that the file system's journal
// must be replayed.
func needsRecovery(t *testing.T, c *harness.Cluster, s *devcluster.Server, snapshot string) bool {
	t.Helper()
	const (
		partition, superblock     = 1 << 20, 1 << 10
		magicAt, magic            = 0x38, 0xef53
		incompatible, recoverFlag = 0x60, 0x4
	)
	c.Argon(s, "volume", "create", "of-"+snapshot, "--snapshot", "db/"+snapshot, "--replicas", "1")
	u := connectVolume(c, s, "of-"+snapshot)
	defer u.disconnect()
	block := make([]byte, 1024)
	_, err := u.ReadAt(block, partition+superblock)
	must(t, err)
	if binary.LittleEndian.Uint16(block[magicAt:]) != magic {
		t.Fatal("snapshot contains no file system")
	}
	return binary.LittleEndian.Uint32(block[incompatible:])&recoverFlag != 0
}

// migratesUnderLoad live-migrates the database machine while four clients use the database from
// another machine on the same network. The clients do not use a published port, because a
// connection to a published port is tied to the server that accepted it.
func (d *debian) migratesUnderLoad(t *testing.T) {
	pgbench := "pgbench -h " + d.name + " -U argon "
	d.app.eventually(t, pgbench+"-i -I dtGp argon >/dev/null 2>&1 && echo filled", "filled") // PostgreSQL generates the data server-side
	boot := d.user.mustRun(t, "cat /proc/sys/kernel/random/boot_id")
	d.app.mustRun(t, "nohup "+pgbench+"-n -c 4 -P 1 -T 36000 argon >load 2>&1 </dev/null & echo $! >pid")
	d.progress(t, 3)

	to := d.c.Other(d.home.Name)
	move := d.c.Migrate(d.home, "db", to)
	d.home = to
	d.connectRemotely()
	d.c.Eventually("neither machine runs twice", func() bool { return countGuests(d.c) == d.machines })
	before := d.progress(t, 1)
	d.progress(t, before+3)
	d.app.mustRun(t, "kill $(cat pid)")
	if now := d.user.mustRun(t, "cat /proc/sys/kernel/random/boot_id"); now != boot {
		t.Error("the guest was restarted")
	}
	for line := range strings.Lines(d.app.mustRun(t, "cat load")) {
		if strings.Contains(line, "progress:") && !strings.Contains(line, " 0 failed") || strings.Contains(line, "aborted") || strings.Contains(line, "ERROR") {
			t.Errorf("a transaction failed: %s", line)
		}
	}
	t.Logf("%d transactions; the guest was paused for %v", d.consistent(t), move.Downtime)
}

// progress waits until pgbench has reported transactions in at least the given number of one-second
// intervals, and returns the number of such intervals.
func (d *debian) progress(t *testing.T, atLeast int) int {
	t.Helper()
	n := 0
	d.c.Eventually(fmt.Sprintf("pgbench reports %d seconds with transactions", atLeast), func() bool {
		out, err := d.app.run("cat load")
		if err != nil {
			return false
		}
		n = strings.Count(out, "progress:") - strings.Count(out, " 0.0 tps")
		return n >= atLeast
	})
	return n
}

// The consistent method checks the pgbench invariant. The balances in each of the accounts, tellers
// and branches tables must add up to the total in the history table. The method returns the number
// of transactions.
func (d *debian) consistent(t *testing.T) int64 {
	t.Helper()
	var accounts, tellers, branches, history, count int64
	d.db.retry("the sums can be read", func(ctx context.Context, conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT (SELECT sum(abalance) FROM pgbench_accounts), (SELECT sum(tbalance) FROM pgbench_tellers),
			(SELECT sum(bbalance) FROM pgbench_branches), coalesce(sum(delta), 0), count(*) FROM pgbench_history`).
			Scan(&accounts, &tellers, &branches, &history, &count)
	})
	if accounts != history || tellers != history || branches != history || count == 0 {
		t.Errorf("%d transactions: accounts %d, tellers %d, branches %d, history %d", count, accounts, tellers, branches, history)
	}
	return count
}

// losesServer kills the machine's server while an external client commits numbered transactions.
func (d *debian) losesServer(t *testing.T) {
	other, db := d.connectRemotely(), d.db
	if d.machines > 1 { // If the client machine failed over too, its boot would starve the database's recovery.
		d.c.Argon(other, "machine", "stop", "app", "--force")
	}
	db.prepare()
	stop := db.write()
	d.c.Eventually("fifty transactions are confirmed", func() bool { return db.confirmed.Load() >= 50 })
	must(t, d.home.Kill(t.Context()))
	d.c.Running(other, "db", d.home.Name)
	db.retry("PostgreSQL responds again", func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "SELECT 1")
		return err
	})
	atKill := db.confirmed.Load()
	d.c.Eventually("commits resume", func() bool { return db.confirmed.Load() >= atKill+20 })
	stop()
	db.checkNoLoss()
	d.consistent(t)
}
