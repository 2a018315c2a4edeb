package harness

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/hypervisor/qemu"
)

const (
	hostEmulator = "qemu-system-x86_64"
	// hostTimeout is the default of DebianHost.Timeout.
	hostTimeout = 3 * time.Minute
	// scriptEnded precedes the script's exit code in the host's output.
	scriptEnded = "the script has ended with "
)

// OnDebian runs a shell script as root on an emulated host with Debian's kernel, which has modules
// that the local kernel may lack. The final arguments are the names or paths of local executables
// to make available in the script's PATH. The test fails unless the script exits with 0. OnDebian
// returns the output.
func OnDebian(t testing.TB, script string, programs ...string) string {
	t.Helper()
	return DebianHost{Programs: programs}.Run(t, script)
}

// DebianHost describes an emulated host with Debian's kernel.
type DebianHost struct {
	// Programs lists the names or paths of local executables to make available in the script's PATH.
	Programs []string
	// Files lists the absolute paths of local files and directories to copy to the same paths. The
	// shared libraries that a listed file needs are copied too.
	Files []string
	// Modules lists additional kernel modules to load.
	Modules []string
	// Timeout bounds the host's run time. It defaults to three minutes.
	Timeout time.Duration
	// RealTime gives the host the real clock. By default its clock counts instructions and skips
	// sleeps, so that its timing does not depend on the local load.
	RealTime bool
	// Hardware lists additional arguments for the emulator. A host with such hardware gets Debian's
	// generic kernel, because the cloud kernel has few drivers.
	Hardware []string
	// Setup is a script that Join runs before it starts the server.
	Setup string
	// Index distinguishes the hosts that join the same cluster.
	Index int
}

// Run runs a shell script as root on the host and returns the output. The test fails unless the
// script exits with 0.
func (h DebianHost) Run(t testing.TB, script string) string {
	t.Helper()
	args := h.arguments(t, script)
	ctx, cancel := context.WithTimeout(t.Context(), cmp.Or(h.Timeout, hostTimeout))
	defer cancel()
	out, err := exec.CommandContext(ctx, hostEmulator, args...).CombinedOutput()
	if said := string(out); err != nil || !strings.Contains(said, scriptEnded+"0") {
		t.Fatalf("on Debian's kernel: %v\n%s", err, said)
	}
	return string(out)
}

// arguments builds the host's initramfs, and returns the emulator's arguments.
func (h DebianHost) arguments(t testing.TB, script string) []string {
	t.Helper()
	dir := t.TempDir()
	file, initial := filepath.Join(dir, "script"), filepath.Join(dir, "initial")
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	kernel := Kernel(t)
	if len(h.Hardware) > 0 {
		kernel += "-generic"
		buildGuest(t, "kernel.sh", kernel, "linux-image-amd64")
	}
	args := append([]string{kernel, file}, h.Programs...)
	for _, path := range h.Files {
		args = append(args, "file:"+path)
	}
	for _, name := range h.Modules {
		args = append(args, "module:"+name)
	}
	buildGuest(t, "host.sh", initial, args...)
	images, err := filepath.Glob(filepath.Join(kernel, "boot", "vmlinuz-*"))
	if err != nil || len(images) != 1 {
		t.Fatalf("want exactly one kernel in %s, got %v, %v", kernel, images, err)
	}
	emulator := []string{
		"-accel", "tcg,thread=single", "-cpu", qemu.EmulatedCPU, "-m", "2048",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-kernel", images[0], "-initrd", initial,
		"-append", "console=ttyS0 loglevel=2 panic=-1 mitigations=off random.trust_cpu=on no_timer_check " +
			"cryptomgr.notests intel_iommu=on iommu=pt",
	}
	if !h.RealTime {
		emulator = append(emulator, "-icount", "shift=0,sleep=off")
	}
	return append(emulator, h.Hardware...)
}
