package e2e_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// encryptedHost is an emulated server with a TPM and the empty devices vdc, vdd and vde.
type encryptedHost struct {
	*harness.EmulatedHost
	t   *testing.T
	dir string
}

const plaintext, publicText = "this-text-must-stay-confidential", "this-text-is-public"

// TestEncryptionAtRest takes a server with encrypted disks through a power failure, a key rotation, a restore of an
// older catalog and the loss of its TPM. The host then becomes a server without the vote role in another cluster.
func TestEncryptionAtRest(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(time.Minute)}})
	h := bootEncryptedHost(c, t, harness.KVM)
	h.fails("argon server install --minimal --encrypt /dev/vdb", "formats only empty devices")
	dataKey := h.key("argon server install --minimal --encrypt /dev/vdc --init --address " + h.Address)
	h.Run("argon cluster set --lease 1m && [ $(stat -c %a /var/lib/argon) = 700 ]")
	oldKey := h.key("argon disk add e1 /dev/vdd --encrypt --class one --yes")
	h.await("argon disk ls", "main.*by host")
	h.write("a", "")
	h.write("b", "--class one")
	h.Run("echo " + plaintext + " | argon secret set password")
	secretKey := h.Run("cat /var/lib/argon/secret-keys/*")
	h.Run("echo " + publicText + " >/data/control; sync")

	h.PowerOff()
	h.search(h.Disks(), map[string]bool{publicText: true, plaintext: false, secretKey: false, dataKey: false, oldKey: false})
	h.PowerOn()
	h.verify("a", "b")
	if events := h.Run("argon events"); strings.Contains(events, "disk-failed") {
		t.Errorf("a disk counted as failed before it was unlocked:\n%s", events)
	}

	h.restoreOldCatalog(oldKey)
	h.loseTPM(dataKey)
	h.verify("a", "b")

	h.Run("argon volume rm b --yes && argon disk rm e1 d1")
	h.await("wipefs /dev/vdd | wc -c", "^0")
	h.joinWithoutVote(c)
	h.moveDisk(c)
}

// TestEncryptedStore takes a Ceph store with an encrypted disk through a power failure and its removal.
func TestEncryptedStore(t *testing.T) {
	harness.NeedRoot(t)
	c := harness.Up(t, devcluster.Options{Servers: 1, Netns: true})
	h := bootEncryptedHost(c, t, harness.Ceph)
	h.Run("argon server install --minimal --encrypt /dev/vdc && argon init --lease 1m --address " + h.Address)
	h.Run("argon store create big --encrypt --disk e1:/dev/vdd")
	h.await("argon store show big", "healthy")
	h.await("argon disk ls", "ceph:big.*yes")
	h.Run(fmt.Sprintf("yes %s | head -c 1M >/run/in; argon volume import a /run/in --format raw --encrypt --store big", plaintext))
	h.Run("echo " + publicText + " >/data/control; sync")

	h.PowerOff()
	h.search(h.Disks(), map[string]bool{publicText: true, plaintext: false})
	// The programs on the other disks contain BlueStore's label too.
	h.search([]string{filepath.Join(h.dir, "vdd")}, map[string]bool{"aes-xts": true, "bluestore block device": false})
	h.PowerOn()
	h.verify("a")
	h.Run("argon volume rm a --yes && argon store rm big --yes")
	h.await("wipefs /dev/vdd | wc -c", "^0")
}

// search checks which texts are on some raw disks of the stopped host.
func (h *encryptedHost) search(disks []string, expected map[string]bool) {
	for text, want := range expected {
		if out, _ := exec.Command("grep", append([]string{"-lF", text}, disks...)...).Output(); len(out) > 0 != want {
			h.t.Errorf("%q is on the raw disks %q", text, out)
		}
	}
}

func bootEncryptedHost(c *harness.Cluster, t *testing.T, system harness.System) *encryptedHost {
	h := &encryptedHost{t: t, dir: t.TempDir()}
	h.newTPM()
	hardware := []string{
		"-chardev", "socket,id=tpm,path=" + h.dir + "/tpm", "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", "tpm-tis,tpmdev=tpm",
	}
	for _, name := range []string{"vdc", "vdd", "vde"} {
		path := filepath.Join(h.dir, name)
		must(t, exec.Command("qemu-img", "create", "-f", "qcow2", path, "8G").Run())
		hardware = append(hardware, "-drive", "if=virtio,format=qcow2,cache=writeback,file="+path)
	}
	h.EmulatedHost = c.AddServer(system, 0, "e1", harness.Package(t), hardware...)
	return h
}

// newTPM starts a TPM that has never been used, in place of any other.
func (h *encryptedHost) newTPM() {
	socket := h.dir + "/tpm"
	must(h.t, os.RemoveAll(socket))
	tpm := exec.CommandContext(h.t.Context(), "swtpm", "socket", "--tpm2",
		"--tpmstate", "dir="+h.t.TempDir(), "--ctrl", "type=unixio,path="+socket)
	must(h.t, tpm.Start())
	h.t.Cleanup(func() { _ = tpm.Wait() })
	must(h.t, exec.Command("timeout", "60", "sh", "-c", "until [ -S $0 ]; do sleep 0.1; done", socket).Run())
}

// restoreOldCatalog restores a catalog that has an outdated key for disk d1, and does not know disk d2.
func (h *encryptedHost) restoreOldCatalog(oldKey string) {
	h.Run("argon cluster backup /run/catalog && argon disk rotate-key e1 d1 >/run/d1")
	h.fails("printf "+oldKey+" | cryptsetup open --test-passphrase /dev/vdd", "No key available")
	h.Run("argon disk add e1 /dev/vde --encrypt --yes && argon disk recovery-key e1 d2 >/run/d2")
	h.lockDisks()
	h.Run("rm /var/lib/argon/disks/list.json; argon cluster restore /run/catalog --yes argon && systemctl start argon")
	h.await("argon disk show e1 d1", "locked")
	h.await("argon volume show b", "missing disk")
	h.fails("argon disk rotate-key e1 d1 --recovery-key /run/d2", "does not unlock")
	h.Run("argon disk rotate-key e1 d1 --recovery-key /run/d1")
	h.fails("argon disk add e1 /dev/vde --encrypt --yes", "left unchanged")
	h.Run("argon disk add e1 /dev/vde --recovery-key /run/d2 --yes")
	h.verify("b")
}

// loseTPM boots the host with another TPM, and enrolls that one.
func (h *encryptedHost) loseTPM(key string) {
	h.Run("sed -i /admin.sock/d /data/script; sync") // The script would wait for the server.
	h.PowerOff()
	h.newTPM()
	h.PowerOn()
	h.fails("argon status", "is not unlocked")
	const enroll = " | argon server install --minimal --encrypt /dev/vdc --recovery-key /dev/stdin"
	if h.key("echo "+key+enroll) == key {
		h.t.Error("the recovery key was not replaced")
	}
	h.fails("echo "+key+enroll, "does not unlock")
}

// rejoinEmpty makes the stopped host a new server of a cluster, and adds /dev/vdd to it.
func (h *encryptedHost) rejoinEmpty(c *harness.Cluster, roles string) {
	h.Run("rm -r /var/lib/argon/* && systemctl start argon")
	token := regexp.MustCompile(`argon1\.\S+`).FindString(c.Argon(c.S(1), "token", "create", "--roles", roles))
	h.Run("argon join " + c.S(1).Address + " " + token)
	c.Eventually("the disk is added", func() bool {
		return c.S(1).Command(h.t.Context(), "disk", "add", "e1", "/dev/vdd", "--encrypt", "--yes").Run() == nil
	})
}

// moveDisk checks that a new server adopts the disk of a removed one without being given its key.
func (h *encryptedHost) moveDisk(c *harness.Cluster) {
	s := c.S(1)
	c.Argon(s, "disk", "add", "e1", "/dev/vdd", "--encrypt", "--class", "one", "--yes")
	c.Argon(s, "volume", "create", "moved", "--size", "1MiB", "--replicas", "1", "--class", "one")
	h.lockDisks()
	c.Argon(s, "server", "rm", "e1", "--force", "--yes")
	h.rejoinEmpty(c, "vote,store")
	h.await("argon volume show moved", "healthy")
}

// joinWithoutVote checks that a server without the cluster's keys gets the key of its own disk.
func (h *encryptedHost) joinWithoutVote(c *harness.Cluster) {
	h.lockDisks()
	h.rejoinEmpty(c, "store")
	c.Argon(c.S(1), "disk", "rotate-key", "e1", "d1")
	h.lockDisks()
	h.Run("systemctl start argon")
	h.await("cat /proc/mounts", "disks/d1")
	c.Argon(c.S(1), "disk", "rm", "e1", "d1")
	h.await("grep -c -e luks -e discarded /var/lib/argon/disks/list.json", "^0")
}

// lockDisks stops the server, and leaves its added disks as a reboot would.
func (h *encryptedHost) lockDisks() {
	h.Run(`systemctl stop argon; for m in $(grep disks/d /proc/mounts | cut -d' ' -f1); do umount $m; cryptsetup close $m; done`)
}

func (h *encryptedHost) write(volume, flags string) {
	h.Run(fmt.Sprintf("yes %s | head -c 1M >/run/in; argon volume import %s /run/in --format raw --replicas 1 --encrypt %s",
		plaintext, volume, flags))
}

func (h *encryptedHost) verify(volumes ...string) {
	for _, v := range volumes {
		h.await("argon volume show "+v, "healthy")
		h.Run(fmt.Sprintf("rm -f /run/out.raw; argon volume export %s /run/out.raw && yes %s | head -c 1M | cmp /run/out.raw", v, plaintext))
	}
}

// key runs a command, and returns the recovery key that it prints.
func (h *encryptedHost) key(command string) string {
	h.t.Helper()
	out := h.Run(command)
	key := regexp.MustCompile(`(\w{4}-){12}\w{4}`).FindString(out)
	if key == "" {
		h.t.Fatalf("%s printed no key:\n%s", command, out)
	}
	return key
}

func (h *encryptedHost) fails(command, text string) {
	h.t.Helper()
	if out := h.Run("! " + command); !strings.Contains(strings.Join(strings.Fields(out), " "), text) {
		h.t.Errorf("%s: want %q in:\n%s", command, text, out)
	}
}

// await repeats a command until its output matches a pattern of grep.
func (h *encryptedHost) await(command, pattern string) {
	h.t.Helper()
	h.Run(fmt.Sprintf(`for i in $(seq 60); do %s >/run/said; grep -q '%s' /run/said && break; sleep 2; done; cat /run/said; [ $i != 60 ]`,
		command, pattern))
}

// TestEncryptedOSD runs the test of that name in package deploy, with a kernel that has dm-crypt.
func TestEncryptedOSD(t *testing.T) {
	host := harness.DebianHost{
		Programs: []string{harness.StaticTest(t, "deploy.test", "./internal/volume/ceph/deploy"), "cryptsetup", "findfs", "wipefs", "ceph-osd"},
		Modules:  []string{"dm-crypt", "xts", "ecb"}, RealTime: true, Timeout: 10 * time.Minute,
	}
	out := host.Run(t, `mkdir -p /run/cryptsetup /var/run/ceph &&
mount -o remount,size=4g / && truncate -s 2G /disk && losetup /dev/loop0 /disk &&
DM_DISABLE_UDEV=1 deploy.test -test.v -test.run EncryptedOSD -device /dev/loop0`)
	if !strings.Contains(out, "--- PASS") {
		t.Error(out)
	}
}
