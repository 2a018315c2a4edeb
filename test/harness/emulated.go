package harness

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
)

// System is a Debian system that test/guest/server.sh builds. Unlike a DebianHost, it has Debian's
// own programs instead of the local ones, and a disk that survives a reset.
type System struct{ kind, suite string }

// These are the systems that tests use.
var (
	Xen417 = System{"xen", "bookworm"}
	Xen420 = System{"xen", "trixie"}
	ARM64  = System{"arm64", "bookworm"}
	// KVM is built by test/guest/kvm-server.sh instead. It has systemd, and keeps its root file system across a reset.
	KVM = System{"kvm", "trixie"}
	// Ceph is like KVM, and also has Ceph's daemons. Its clock is slow, so it cannot join a cluster.
	Ceph = System{"ceph", "trixie"}
)

func (s System) hasSystemd() bool { return s == KVM || s == Ceph }

// command returns the emulator's command line, without the data disk and the NIC.
func (s System) command(t testing.TB) []string {
	const options = "quiet mitigations=off nokaslr cryptomgr.notests init_on_alloc=0 hardened_usercopy=off"
	common := []string{"-m", "2816", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio"}
	if s.hasSystemd() {
		dir, root := build(t, "kvm-server.sh", s.kind+"-"+s.suite, s.suite, s.kind), filepath.Join(t.TempDir(), "root.qcow2")
		if err := Make(root, exec.Command("qemu-img", "create", "-f", "qcow2", "-F", "raw", "-b", dir+"/root.img", root)); err != nil {
			t.Fatal(err)
		}
		return append([]string{
			hostEmulator, "-accel", "tcg,tb-size=512", "-cpu", "EPYC,+svm,+npt", "-kernel", dir + "/kernel", "-initrd", dir + "/initrd",
			"-append", options + " root=/dev/vda rw console=ttyS0 loglevel=1 net.ifnames=0 no_timer_check tsc=reliable",
			"-drive", "if=virtio,format=qcow2,cache=unsafe,file=" + root,
		}, common...)
	}
	dir := build(t, "server.sh", s.kind+"-"+s.suite, s.kind, s.suite)
	args := []string{
		"qemu-system-aarch64", "-machine", "virt", "-cpu", "neoverse-n1",
		"-kernel", dir + "/kernel", "-initrd", dir + "/initrd", "-append", options,
	}
	if s.kind == "xen" {
		args = []string{
			// QEMU emulates AMD's virtualization extensions, so PVH and HVM domains work too.
			hostEmulator, "-cpu", "qemu64,family=16,+svm,+npt,+ssse3,+sse4.1,+sse4.2,+popcnt,+rdrand",
			"-kernel", dir + "/xen", "-initrd",
			fmt.Sprintf("%[1]s/kernel console=hvc0 clocksource=tsc tsc=reliable %s,%[1]s/initrd", dir, options),
			"-append", "console=com1 com1=115200 dom0_mem=1280M,max:1280M spec-ctrl=no xpti=false bootscrub=off no_timer_check",
		}
	}
	return append(append(args, common...), "-drive", "if=virtio,format=raw,snapshot=on,file="+dir+"/root.img")
}

// EmulatedHost runs a System in QEMU. A reset of the host ends the emulator.
type EmulatedHost struct {
	Name, Address string
	// Timeout bounds each wait for console output.
	Timeout time.Duration

	t       testing.TB
	command []string
	// start starts the emulator in the right network namespace.
	start func(func() error) error

	process  *os.Process
	exited   chan struct{}
	input    io.Writer
	console  *Buffer
	commands int
}

// hostReady is printed when a host's startup script has finished.
const hostReady = "the host is ready"

// newEmulatedHost prepares a host that runs a script at each boot. files maps paths under /data to
// local files. /data/bin is in the script's PATH.
func newEmulatedHost(t testing.TB, s System, script string, files map[string]string) *EmulatedHost {
	t.Helper()
	data, disk := t.TempDir(), filepath.Join(t.TempDir(), "data.img")
	if err := os.WriteFile(filepath.Join(data, "script"), []byte(script+"\necho "+hostReady+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var steps []*exec.Cmd
	for name, from := range files {
		steps = append(steps, exec.Command("install", "-D", from, filepath.Join(data, name)))
	}
	if err := Make(disk, append(steps, exec.Command("mkfs.ext4", "-q", "-d", data, disk, "16G"))...); err != nil {
		t.Fatal(err)
	}
	h := &EmulatedHost{t: t, Timeout: 3 * Timeout, start: func(f func() error) error { return f() }}
	h.command = append(s.command(t), "-drive", "if=virtio,format=raw,cache=unsafe,file="+disk)
	return h
}

// slowdown divides the clock rate of a host that is not in a cluster with others. The tools of Xen and Ceph have fixed
// timeouts, which an emulator on a slow computer exceeds. QEMU's -icount would make nested guests hang.
const slowdown = 4

// slowClock applies slowdown from the next PowerOn. It needs libfaketime.
func (h *EmulatedHost) slowClock() {
	if found, _ := filepath.Glob("/usr/lib/*/faketime/libfaketimeMT.so.1"); len(found) == 0 { // The loader would only warn.
		h.t.Fatal("libfaketime is missing: run make needs-long")
	}
	h.Timeout *= slowdown
	h.command = append([]string{
		"env", "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1", fmt.Sprint("FAKETIME=+0 x", 1.0/slowdown),
	}, h.command...)
}

// Boot starts a host without a network. See newEmulatedHost for files.
func (s System) Boot(t testing.TB, files map[string]string) *EmulatedHost {
	t.Helper()
	h := newEmulatedHost(t, s, "", files)
	h.slowClock()
	h.PowerOn()
	t.Cleanup(h.close)
	return h
}

const serverScript = `tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
hostname %[1]s
ip link add br0 address $(cat /sys/class/net/eth0/address) type bridge
ip link set eth0 master br0 up
ifconfig br0 %[2]s netmask 255.255.255.0 up
mkdir -p /data/argon /var/lib/argon
mount --bind /data/argon /var/lib/argon
argon server --address %[2]s >/dev/null 2>&1 &
until [ -S /run/argon/admin.sock ]; do sleep 1; done`

// packageScript raises the stop timeout, because a live migration takes over a minute in an emulated host.
const packageScript = `hostname %[1]s
until [ -e /sys/class/net/eth0 ]; do sleep 1; done
ip address add %[2]s/24 dev eth0
ip link set eth0 up
install -D -m 644 /dev/stdin /etc/systemd/system/argon.service.d/emulator.conf <<UNIT
[Service]
ExecStart=
ExecStart=/usr/bin/argon server --stop-timeout 10m
TimeoutStopSec=630
UNIT
[ -e /usr/bin/argon ] || dpkg --force-unsafe-io --install /data/argon.deb
sync
until [ -S /run/argon/admin.sock ]; do sleep 1; done`

// AddServer boots the nth emulated host of a cluster that has network namespaces, and starts the
// given Argon binary on it. For a system with systemd, the binary is a Debian package. The server has not joined yet.
// hardware lists more arguments for the emulator.
func (c *Cluster) AddServer(s System, n int, name, binary string, hardware ...string) *EmulatedHost {
	c.T.Helper()
	address, err := c.AddTap(c.T.Context(), name, n)
	if err != nil {
		c.T.Fatal(err)
	}
	script, file := serverScript, "bin/argon"
	if s.hasSystemd() {
		script, file = packageScript, "argon.deb"
	}
	h := newEmulatedHost(c.T, s, fmt.Sprintf(script, name, address), map[string]string{file: binary})
	h.Name, h.Address, h.start = name, address, c.AtClients
	h.command = append(h.command, "-netdev", "tap,id=n,script=no,downscript=no,ifname="+name,
		"-device", fmt.Sprintf("virtio-net-pci,netdev=n,romfile=,mac=52:54:00:ee:00:%02x", n))
	h.command = append(h.command, hardware...)
	if s == Ceph {
		h.slowClock()
	}
	h.PowerOn()
	c.hosts = append(c.hosts, h)
	return h
}

// Join adds the host's server to the cluster. The flags are passed to `argon join`.
func (h *EmulatedHost) Join(c *Cluster, flags ...string) {
	h.t.Helper()
	token := regexp.MustCompile(`argon1\.\S+`).FindString(c.Argon(c.S(1), "token", "create"))
	h.Run(strings.Join(append([]string{"argon join", c.S(1).Address, token}, flags...), " "))
}

// PowerOn starts the emulator, and does not wait for the host to boot.
func (h *EmulatedHost) PowerOn() {
	h.t.Helper()
	cmd, console, exited := exec.Command(h.command[0], h.command[1:]...), &Buffer{}, make(chan struct{})
	cmd.Stdout, cmd.Stderr = console, console
	input, err := cmd.StdinPipe()
	if err == nil {
		err = h.start(cmd.Start)
	}
	if err != nil {
		h.t.Fatal(err)
	}
	h.process, h.input, h.console, h.exited = cmd.Process, input, console, exited
	go func() {
		defer close(exited)
		_ = cmd.Wait()
		// A killed process leaves libfaketime's shared memory behind.
		for _, name := range []string{"faketime_shm_", "sem.faketime_sem_"} {
			_ = os.Remove(fmt.Sprint("/dev/shm/", name, cmd.Process.Pid))
		}
	}()
}

// close powers the host off. If the test has failed, it logs the tail of the server's log and of the console.
func (h *EmulatedHost) close() {
	defer h.PowerOff()
	if !h.t.Failed() {
		return
	}
	// The host may hang, so this cannot wait for a prompt as Run does.
	for _, keys := range []string{"\x03", "tail -n 60 /var/lib/argon/log/*\n"} {
		if _, err := io.WriteString(h.input, keys); err == nil {
			time.Sleep(5 * time.Second)
		}
	}
	log := h.Console()
	h.t.Logf("%s, console tail:\n%s", h.Name, log[max(0, len(log)-15_000):])
}

// PowerOff cuts the host's power.
func (h *EmulatedHost) PowerOff() {
	_ = h.process.Kill()
	<-h.exited
}

// Disks returns the files that receive the host's writes.
func (h *EmulatedHost) Disks() (files []string) {
	for _, arg := range h.command {
		if _, file, ok := strings.Cut(arg, ",file="); ok {
			files = append(files, file)
		}
	}
	return files
}

// Down reports whether the host has been powered off or reset.
func (h *EmulatedHost) Down() bool { return chans.IsClosed(h.exited) }

// Console returns the console output since the last PowerOn.
func (h *EmulatedHost) Console() string { return string(h.console.Bytes()) }

// Type waits until the host has booted, and types a line at its shell.
func (h *EmulatedHost) Type(line string) {
	h.t.Helper()
	h.await(regexp.MustCompile(hostReady + `(?s:.*)# `))
	// Xen buffers only 128 bytes of input for a busy dom0, so each piece waits for the previous echo.
	echoed := 0
	for piece := range slices.Chunk([]byte(line+"\n"), 32) {
		h.awaitConsole("the echo of "+line, func(console string) bool { return len(console) >= echoed })
		echoed = len(h.Console()) + len(piece)
		if _, err := h.input.Write(piece); err != nil {
			h.t.Fatal(err)
		}
	}
}

// Run runs a shell command on the host and returns its output. The command must exit with 0.
func (h *EmulatedHost) Run(command string) string {
	h.t.Helper()
	h.t.Log(h.Name + ": " + command)
	h.commands++
	h.Type(fmt.Sprintf(`echo "<"%[1]d">"; %s; echo "</"%[1]d $?">"`, h.commands, command))
	found := h.await(regexp.MustCompile(fmt.Sprintf(`(?s)<%[1]d>(.*)</%[1]d (\d+)>`, h.commands)))
	output := strings.TrimSpace(strings.ReplaceAll(found[1], "\r", ""))
	if found[2] != "0" {
		h.t.Fatalf("%s: exit status %s:\n%s", command, found[2], output)
	}
	return output
}

func (h *EmulatedHost) await(pattern *regexp.Regexp) []string {
	h.t.Helper()
	h.awaitConsole(pattern.String(), pattern.MatchString)
	return pattern.FindStringSubmatch(h.Console())
}

func (h *EmulatedHost) awaitConsole(expected string, printed func(console string) bool) {
	h.t.Helper()
	for deadline := time.Now().Add(h.Timeout); !printed(h.Console()); time.Sleep(50 * time.Millisecond) {
		if h.Down() || time.Now().After(deadline) {
			h.t.Fatalf("host %s has not printed %s", h.Name, expected)
		}
	}
}
