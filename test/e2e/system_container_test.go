package e2e_test

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// systemCluster runs shell scripts in system containers.
type systemCluster struct{ *backupCluster }

func (c systemCluster) sh(machine, script string) string {
	c.t.Helper()
	return strings.TrimSpace(c.do("machine exec "+machine+" -- sh -euc", script))
}

func (c systemCluster) expect(machine, script, want string) {
	c.t.Helper()
	if got := c.sh(machine, script); got != want {
		c.t.Errorf("%s in %s: got %q, want %q", script, machine, got, want)
	}
}

// booted waits until systemd has started every unit, and requires that none has failed.
func (c systemCluster) booted(machine string) {
	c.t.Helper()
	var state string
	c.Eventually("systemd has finished starting", func() bool {
		out, _ := c.s.Exec(c.t.Context(), "machine", "exec", machine, "--", "sh", "-c", "systemctl is-system-running --wait; true")
		state = strings.TrimSpace(out)
		return state == "running" || state == "degraded"
	})
	if state != "running" {
		c.t.Fatalf("%s is %s:\n%s", machine, state, c.sh(machine, "systemctl --failed; journalctl -b -p warning"))
	}
}

func (c systemCluster) starts(machine string) uint32 {
	m, _ := c.Machine(c.s, machine)
	return m.GetStatus().GetStarts()
}

const installPackage = `mkdir -p /tmp/p/DEBIAN /tmp/p/usr/share/greeting; echo hello >/tmp/p/usr/share/greeting/text
printf 'Package: greeting\nVersion: 1\nArchitecture: all\nMaintainer: test\nDescription: test\n' >/tmp/p/DEBIAN/control
dpkg-deb -b /tmp/p /tmp/p.deb; dpkg -i /tmp/p.deb`

// TestSystemContainer runs Debian with systemd, sshd and PostgreSQL. An installed package and every acknowledged COMMIT
// must survive the loss of the server.
func TestSystemContainer(t *testing.T) {
	t.Parallel()
	archive := harness.SystemContainerImage(t)
	c := systemCluster{newBackupCluster(t, devcluster.Options{Servers: 3, Netns: true})}
	c.do("machine create db --container --memory 512MiB --disk 2GiB --replicas 3 --publish 5432:5432 "+
		"--volume dbdata:/var/lib/postgresql,size=1GiB,replicas=3 --image", archive)
	c.booted("db")
	c.expect("db", "hostname; systemctl is-active ssh; getent hosts db | wc -l", "db\nactive\n1")
	c.expect("db", "test $(df -m --output=size / | tail -1) -gt 1800; findmnt -no FSTYPE /var/lib/postgresql", "ext4")
	c.expect("db", `awk '{ print ($2 > 65535) }' /proc/self/uid_map`, "1")
	c.sh("db", `ssh-keygen -q -N "" -f /root/.ssh/id_ed25519; cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys
		echo 'postgres ALL=NOPASSWD: ALL' >/etc/sudoers.d/test`)
	c.expect("db", "ssh -q -o StrictHostKeyChecking=no localhost id -un", "root")
	c.contains(c.do("machine exec db --user postgres -- sh -c", "grep CapEff /proc/self/status; sudo id -un"), "0000000000000000\nroot")
	c.sh("db", "systemd-run --wait -p DynamicUser=yes -p ProtectProc=invisible -p PrivateNetwork=yes -p PrivateDevices=yes true")
	console := c.Console(c.s, "db")
	console.Expect("db login:")
	c.sh("db", `mkdir /run/systemd/system/console-getty.service.d; cd /run/systemd/system/console-getty.service.d
		printf '[Service]\nExecStart=\nExecStart=/sbin/agetty --autologin root console\n' >login.conf
		systemctl daemon-reload; systemctl restart console-getty`)
	console.Send("echo $((6 * 7)) $(tty)\n")
	console.Expect("42 /dev/")
	c.sh("db", installPackage)
	c.do("cp", c.File("copied"), "machine/db:/root/note")
	c.expect("db", "cat /root/note", "copied")

	home := c.ByName(c.Running(c.s, "db"))
	c.s = c.Other(home.Name)
	db := &database{t: t, c: c.Cluster, url: "postgres://postgres@" + c.s.Address + "/postgres?sslmode=disable"}
	db.prepare()
	stop := db.write()
	c.Eventually("transactions are committed", func() bool { return db.confirmed.Load() > 100 })
	must(t, home.Kill(t.Context()))
	killed := db.confirmed.Load()
	c.Eventually("commits resume on another server", func() bool { return db.confirmed.Load() > killed+100 })
	stop()
	c.booted("db")
	c.expect("db", "dpkg --verify greeting; cat /usr/share/greeting/text", "hello")
	must(t, home.Start(t.Context()))

	c.do("machine stop db")
	c.contains(c.do("machine console db"), "Powering off")
	c.do("machine start db")
	db.retry("the last shutdown was clean", func(ctx context.Context, conn *pgx.Conn) error { return conn.Ping(ctx) })
	c.contains(c.sh("db", "grep 'database system was' /var/log/postgresql/*.log | tail -1"), "was shut down at")
	if events := c.do("events"); strings.Contains(events, "killed") || strings.Contains(events, "exited") {
		t.Errorf("the container has crashed or was killed:\n%s", events)
	}
}

//go:embed testdata/system-container.sh
var systemContainerScript string

// TestSystemContainerOnDebian boots systemd on Debian's kernel, with only cgroup v2 and with all of root's capabilities.
func TestSystemContainerOnDebian(t *testing.T) {
	t.Parallel()
	archive := harness.SystemContainerImage(t)
	host := harness.DebianHost{
		Programs: []string{
			harness.Binary(t), harness.StaticBinary(t, "dial", "./test/guest/dial"),
			"runc", "mkfs.ext4", "e2fsck", "resize2fs", "setpriv",
		},
		Files: []string{archive, "/usr/bin/tail"}, Modules: shareHostModules, Hardware: []string{"-m", "4096"},
		Timeout: 30 * time.Minute, RealTime: true,
	}
	t.Log(host.Run(t, shareHostScript+"archive="+archive+"\n"+systemContainerScript))
}

// TestSystemContainerLifecycle combines a system container with the other features of machines.
func TestSystemContainerLifecycle(t *testing.T) {
	t.Parallel()
	archive := harness.SystemContainerImage(t)
	c := systemCluster{newBackupCluster(t, devcluster.Options{Servers: 3, Netns: true})}
	c.do("machine create one --container --memory 256MiB --disk 2GiB --image", archive)
	c.booted("one")

	// The container cannot lift its limits, and freezing or killing it covers its cgroups.
	c.sh("one", `cd /sys/fs/cgroup; for f in cgroup.freeze cgroup.max.depth; do if echo 0 >$f; then exit 1; fi; done
		if dd if=/dev/zero of=/dev/null bs=400M count=1; then exit 1; fi`)
	c.fails("machine pause one", "system container")
	c.fails("machine migrate one", "cannot be live-migrated")
	c.fails("machine suspend one", "cannot save the memory")

	before := c.starts("one")
	home := c.ByName(c.Running(c.s, "one"))
	must(t, home.Kill(t.Context(), devcluster.Daemon))
	c.booted("one")
	c.Console(c.s, "one").Expect("one login:")
	if now := c.starts("one"); now != before {
		t.Errorf("a restart of the daemon raised the container's starts from %d to %d", before, now)
	}
	c.sh("one", "systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
	c.Eventually("the container reboots", func() bool { return c.starts("one") > before })
	c.booted("one")

	c.sh("one", "echo first >/root/state")
	c.do("machine snapshot one first")
	c.job("create machine/one")
	c.do("machine clone one two")
	c.sh("one", "echo second >/root/state; systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff")
	c.Eventually("the container stays off", func() bool {
		m, err := c.Machine(c.s, "one")
		return err == nil && m.GetSpec().GetStopped() && m.GetStatus().GetAssignedServerId() == ""
	})
	c.do("snapshot rollback one first")
	c.do("machine rename one uno")
	c.do("machine start uno")
	c.booted("uno")
	c.expect("uno", "hostname; cat /root/state", "uno\nfirst")
	c.booted("two")
	c.expect("two", "hostname; cat /root/state; ping -c1 uno >/dev/null", "two\nfirst")
	c.do("machine rm uno --force --yes")

	drained := c.Running(c.s, "two")
	c.do("server drain --yes " + drained)
	c.Running(c.s, "two", drained)
	c.booted("two")
	c.do("machine rm two --force --yes")

	other := systemCluster{c.another(devcluster.Options{Servers: 1, Netns: true})}
	other.job("restore machine/one")
	other.booted("one")
	other.expect("one", "cat /root/state", "first")
}

// containerArchive packs the test image with GNU tar as vzdump or Incus would. The root is at dir in the archive, and
// the file first has the given content.
func containerArchive(t *testing.T, dir, first, content, network string) string {
	t.Helper()
	work := t.TempDir()
	const script = `mkdir -p "$2" "$(dirname "$3")"; tar -C "$2" --xattrs --xattrs-include='*' --numeric-owner -xpf "$1"
		printf %s "$4" >"$3"; (cd "$2"; printf 'auto eth0\n%s\n' "$5" >etc/network/interfaces; echo original >etc/hostname
		mkdir srv/d; echo data >srv/d/f; ln srv/d/f srv/.wh.link; chown 1234:4321 srv/d/f; truncate -s 20G srv/sparse
		chroot . sh -ec 'setfattr -n user.color -v red srv/d/f; setfacl -m u:777:r,g:adm:rw srv/d/f; setfacl -dm u:777:rx srv/d
			cp bin/true srv/capable; setcap cap_net_raw+ep srv/capable')
		tar --acls --xattrs --xattrs-include='user.*' --xattrs-include=security.capability --sparse --numeric-owner \
			-cpf ../archive.tar "$3" "$2"`
	cmd := exec.Command("sh", "-euc", script, "-", harness.SystemContainerImage(t), dir, first, content, network)
	cmd.Dir = filepath.Join(work, "tree")
	must(t, os.Mkdir(cmd.Dir, 0o755))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("pack the container: %v: %s", err, out)
	}
	return filepath.Join(work, "archive.tar")
}

// TestSystemContainerImport imports a container of Proxmox VE with a static address, and one of Incus that uses DHCP.
func TestSystemContainerImport(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	c := systemCluster{newBackupCluster(t, devcluster.Options{Servers: 1, Netns: true})}
	c.do("network create lab --subnet 10.77.0.0/24")
	for _, tt := range []struct{ name, dir, first, config, network, mac, address, note string }{
		{
			"pve", ".", "./etc/vzdump/pct.conf", "arch: amd64\ncores: 2\nmemory: 300\nswap: 512\nrootfs: local:vm-101-disk-0,size=3G\n" +
				"net0: name=eth0,bridge=vmbr0,hwaddr=BC:24:11:00:00:01,ip=10.77.0.50/24,gw=10.77.0.1,type=veth\n",
			"iface eth0 inet static\naddress 10.77.0.50/24\ngateway 10.77.0.1", "bc:24:11:00:00:01", "10.77.0.50", "setting swap",
		},
		{
			"incus", "backup/container/rootfs", "backup/index.yaml", `{type: container, config: {container: {architecture: x86_64,
  expanded_config: {limits.cpu: "2", limits.memory: 300MiB, raw.idmap: both 1000 1000, volatile.eth0.hwaddr: "00:16:3e:00:00:02"},
  expanded_devices: {eth0: {type: nic, name: eth0, ipv4.address: 10.77.0.60}, root: {type: disk, path: /, size: 3GiB}}}}}`,
			"iface eth0 inet dhcp", "00:16:3e:00:00:02", "10.77.0.60", "setting raw.idmap",
		},
	} {
		archive := containerArchive(t, tt.dir, tt.first, tt.config, tt.network)
		out, err := c.s.Command(t.Context(), "machine", "import", tt.name, archive, "--replicas", "1").CombinedOutput()
		if err != nil || !strings.Contains(string(out), tt.note) {
			t.Fatalf("import %s: %v: %s", tt.name, err, out)
		}
		c.do("machine start " + tt.name)
		c.booted(tt.name)
		m, err := c.Machine(c.s, tt.name)
		must(t, err)
		c.contains(fmt.Sprint(m.GetSpec().GetCpus(), m.GetSpec().GetMemoryBytes()>>20, m.GetSpec().GetDiskBytes()>>30), "2 300 3")
		c.Eventually("the container configures its address", func() bool { return strings.Contains(c.sh(tt.name, "ip a"), tt.address+"/24") })
		c.expect(tt.name, "hostname; cat /sys/class/net/eth0/address", "original\n"+tt.mac)
		c.expect(tt.name, "cd /srv; stat -c '%u %g %h' d/f; stat -c '%s %b' sparse; getfattr --only-values -n user.color d/f",
			"1234 4321 2\n21474836480 0\nred")
		c.expect(tt.name, "getcap /srv/capable; cd /srv; getfacl -cE d/f d | grep '777\\|adm'",
			"/srv/capable cap_net_raw=ep\nuser:777:r--\ngroup:adm:rw-\ndefault:user:777:r-x")
		must(t, os.RemoveAll(filepath.Dir(archive)))
	}
	c.sh("incus", "ping -c1 10.77.0.50")
}
