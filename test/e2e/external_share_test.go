package e2e_test

import (
	_ "embed"
	"fmt"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/test/harness"
)

// TestHostPath mounts a directory of the server, and tries to leave it.
func TestHostPath(t *testing.T) {
	t.Parallel()
	c := startWithSeededImage(t)
	c.locally("echo secret >outside; ln -s data alias; ln -s .. data/up")
	c.prints("external-share create data --host-path "+c.dir+"/data", "no app can mount")
	c.refuses("app run web --image saved --share external/data:/data", "no available server has the host path")
	c.prints("external-share set data --on s1", "s1")
	c.prints("app run web --image saved --user 0 --share external/data:/data --share external/data/sub/db:/db,ro", "")
	c.inWeb("stat -c %u:%g /data/sub/db; cmp /db /data/sub/db; echo new >/data/new; chown 5:6 /data/new", "^999:7\n")
	c.inWeb("! cat /data/link /data/up/outside; ! chown 0 /db", "(?s)No such file.*No such file.*Read-only")
	c.locally(`[ "$(stat -c %u:%g data/new) $(cat data/new)" = "5:6 new" ]`)
	c.refuses("external-share rm data", "used by app web")

	c.refuses("app run escape --image saved --share external/data/up:/data", "leads out of the share")
	c.refuses("app run parent --image saved --share external/data/../x:/data", "invalid subpath")
	c.prints("external-share create alias --on s1 --host-path "+c.dir+"/alias", "")
	c.refuses("app run alias --image saved --share external/alias:/data", "contains a symbolic link")

	c.write("compose.yaml", "{name: shop, services: {a: {image: saved, user: '0', volumes: ['%s/data/a/b:/data']}}}", c.dir)
	c.prints("apply -f .", "through external share data")
	c.prints("apply -f .", "nothing to change")
	c.check(true, "", "app", "exec", "shop-a", "--", "sh", "-c", "echo kept >/data/file")
	c.prints("delete -f . --volumes --yes", "")
	c.prints("app rm web escape alias --force --yes", "")
	c.prints("external-share rm data", "")
	c.locally("grep kept data/a/b/file; ls data/sub/db")
}

// TestHostNetwork serves a privileged port of the server, and checks what else the app can reach.
func TestHostNetwork(t *testing.T) {
	t.Parallel()
	c := startImageCluster(t)
	c.locally("mkdir -p root/bin; cp $(command -v busybox) root/bin; echo served >root/index.html; tar -C root -cf root.tar .")
	c.prints("image import box root.tar --format app", "")
	c.prints("app run other --image box --publish 8080:80 -- busybox httpd -f", "")
	c.refuses("app run web --image box --host-network --publish 81:80 -- busybox true", "cannot have published ports")
	c.prints("app run web --image box --host-network --health tcp:81 -- busybox httpd -f -p 81", "")
	get := func(succeeds bool, from, url, want string) {
		t.Helper()
		c.check(succeeds, want, "app", "exec", from, "--", "busybox", "wget", "-qO-", url)
	}
	get(true, "web", "http://127.0.0.1:81", "served")
	get(true, "web", "http://127.0.0.1:8080", "served")
	get(false, "web", "http://127.0.0.1:7440", "not permitted")
	c.check(false, "not permitted", "app", "exec", "web", "--", "busybox", "httpd", "-f", "-p", "127.0.0.2:7440")
	for _, wildcard := range []string{"0.0.0.0:53", "[::]:53", "[::ffff:0.0.0.0]:53"} {
		c.check(false, "not permitted", "app", "exec", "web", "--", "busybox", "httpd", "-f", "-p", wildcard)
	}
	c.check(true, "", "app", "exec", "web", "--", "busybox", "httpd", "-p", "127.0.0.2:53")
	c.prints("user create eve --no-password", "")
	c.prints("role grant editor --user eve --project default", "")
	c.prints("client create eve certs --user eve", "")
	asEditor := c.Outside() + harness.Binary(t) + " --certs certs app exec "
	c.locally(asEditor + "other -- busybox true && " + asEditor + "web -- busybox true 2>&1 | grep 'only a cluster admin'")
	c.prints("project create shop --allow host-network", "")
	c.prints("image import box root.tar --format app --project shop", "")
	c.prints("app run tenant --project shop --image box --host-network -- busybox httpd -f -p 83", "")
	for _, reserved := range []string{"80", "443", "127.0.0.3:53"} {
		c.refuses("app exec tenant --project shop -- busybox httpd -f -p "+reserved, "not permitted")
	}
	app, err := client.Get[*argonv1.App](t.Context(), c.API(c.S(1)), "other")
	must(t, err)
	overlay := app.GetStatus().GetInstances()[0].GetSpec().GetNetworks()[0].GetAddresses()[0]
	c.check(false, "timed out", "app", "exec", "web", "--", "busybox", "nc", "-w", "1", overlay, "80")
	c.check(true, "^[^:]*$", "app", "exec", "web", "--", "busybox", "sh", "-c", "! busybox netstat -ltn | busybox grep :4222")
	c.check(false, "not permitted", "app", "exec", "web", "--", "busybox", "ip", "link", "set", "lo", "down")

	c.prints("app update web --host-network=false --health none --publish 82:81", "")
	get(true, "web", "http://other", "served") // The server's own interfaces must have survived the cleanup.
}

//go:embed testdata/nas.sh
var nasScript string

// TestNASOnDebian mounts NFS-Ganesha and Samba with Debian's kernel, and makes them unreachable.
func TestNASOnDebian(t *testing.T) {
	t.Parallel()
	harness.NeedRoot(t)
	if _, err := exec.LookPath("smbd"); err != nil {
		t.Skip("requires Samba (package samba)")
	}
	nas := imageCluster{&harness.Cluster{T: t}, t.TempDir()}
	nfsPort, smbPort := freePort(t), freePort(t)
	nas.write("ganesha.conf", nasGanesha, nas.dir, nfsPort, "127.0.0.1")
	nas.write("smb.conf", nasSamba, nas.dir, smbPort)
	nas.locally("mkdir -p -m 1777 files files/public files/child child; mkdir state; echo film >files/old; " +
		`printf 's3cret\ns3cret\n' | smbpasswd -c smb.conf -s -a root`)
	nas.serve("ganesha.nfsd -F -f ganesha.conf -L ganesha.log -p ganesha.pid")
	nas.serve("smbd --foreground --no-process-group --configfile smb.conf")
	host := harness.DebianHost{
		Programs: []string{harness.Binary(t), harness.StaticBinary(t, "dial", "./test/guest/dial"), "runc", "mkfs.ext4"},
		Modules: append([]string{
			"virtio_pci", "virtio_net", "cifs", "nls_utf8", "cmac", "gcm", "ccm", "ghash-generic", "ctr", "sha512_generic",
		}, shareHostModules...),
		Hardware: []string{"-nic", "user,model=virtio-net-pci"}, Timeout: 30 * time.Minute, RealTime: true,
	}
	t.Log(host.Run(t, fmt.Sprintf("nfs_port=%d smb_port=%d\n", nfsPort, smbPort)+shareHostScript+nasScript))
	nas.locally(`[ "$(echo $(cat files/held files/public/two files/smb))" = "before after two smb" ]`)
}

// nasProject appends numbers to a file on the NAS, and serves the last number that it has synced.
const nasProject = `name: shop
services:
  writer:
    image: box
    mem_limit: 64m
    stop_grace_period: 1s
    volumes: [nas:/data]
    command: [busybox, sh, -ec, 'busybox httpd -h /dev/shm; n=$$(busybox wc -l </data/ledger); while busybox sleep 0.1; do
      n=$$((n + 1)); echo $$n >>/data/ledger; busybox sync /data/ledger; echo $$n >/dev/shm/index.html; done']
    x-argon: {routes: [{host: %s, port: 80}]}
volumes:
  nas: {driver_opts: {type: nfs, o: addr=%s, device: ":/media"}}
`

// TestNASFailover cuts the power of a server on which a Compose service writes to a NAS, and then drains the next server.
func TestNASFailover(t *testing.T) {
	t.Parallel()
	c := routeCluster{startImageCluster(t)}
	c.locally("mkdir -p files/child child state root/bin; touch files/ledger; cp $(command -v busybox) root/bin; tar -C root -cf root.tar .")
	c.write("ganesha.conf", nasGanesha, c.dir, 2049, clientAddress)
	must(t, c.AtClients(func() error {
		c.serve("ganesha.nfsd -F -f ganesha.conf -L ganesha.log -p ganesha.pid")
		return nil
	}))
	powerOff := map[string]func(){}
	for i, name := range []string{"debian1", "debian2", "debian3"} {
		host := harness.DebianHost{Index: i, Programs: []string{"runc"}, Modules: shareHostModules}
		powerOff[name] = host.Join(c.Cluster, name, "--roles", "compute")
	}
	c.prints("image import box root.tar --format app", "")
	c.write("compose.yaml", nasProject, siteHost, clientAddress)
	c.Eventually("the project starts", func() bool { _, err := c.S(1).Exec(t.Context(), "apply", "-f", c.dir); return err == nil })

	browser, synced := c.browser(c.S(1).Address, clusterCA(c.Cluster)), 0
	progresses := func(lost string) (server string) {
		c.Eventually("the service writes on a server other than "+lost, func() bool {
			page, _ := request(browser, http.MethodGet, "https://"+siteHost+"/")
			var n int
			_, _ = fmt.Sscanf(page, "200 %d", &n)
			m, _ := c.Machine(c.S(1), "shop-writer-1")
			if server = m.GetStatus().GetServerName(); server == lost || n < synced+10 {
				return false
			}
			synced = n
			return true
		})
		return server
	}
	first := progresses("")
	powerOff[first]()
	second := progresses(first)
	c.prints("server drain --yes "+second, "")
	progresses(second)
	c.prints("delete -f . --volumes --yes", "")
	c.locally(fmt.Sprintf("n=$(wc -l <files/ledger); [ $n -ge %d ]; seq $n | cmp - files/ledger", synced))
}

func freePort(t *testing.T) int {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	return l.Addr().(*net.TCPAddr).Port
}

// serve runs a server in the working directory until the test ends.
func (c imageCluster) serve(line string) {
	args := strings.Fields(line)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stderr, cmd.SysProcAttr = c.dir, c.T.Output(), &syscall.SysProcAttr{Setpgid: true}
	must(c.T, cmd.Start())
	c.T.Cleanup(func() {
		must(c.T, syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL))
		_ = cmd.Wait() // It reports the signal.
	})
}

const nasGanesha = `NFS_CORE_PARAM {
	NFS_Port = %[2]d; Bind_addr = %[3]s; Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false;
}
NFSV4 { Minor_Versions = 1; Graceless = true; Lease_Lifetime = 120; Only_Numeric_Owners = true; RecoveryRoot = "%[1]s/state"; }
EXPORT {
	Export_Id = 1; Path = "%[1]s/files"; Pseudo = "/media"; Protocols = 4; SecType = sys; Access_Type = RW;
	Squash = No_Root_Squash; FSAL { Name = VFS; }
}
EXPORT {
	Export_Id = 2; Path = "%[1]s/child"; Pseudo = "/media/child"; Protocols = 4; SecType = sys; Access_Type = RW;
	Squash = No_Root_Squash; FSAL { Name = VFS; } Filesystem_Id = 7.7;
}
`

const nasSamba = `[global]
smb ports = %[2]d
interfaces = 127.0.0.1
bind interfaces only = yes
private dir = %[1]s/state
lock directory = %[1]s/state
state directory = %[1]s/state
cache directory = %[1]s/state
pid directory = %[1]s/state
ncalrpc dir = %[1]s/state/rpc
log file = %[1]s/samba.log
[scans]
path = %[1]s/files
read only = no
`
