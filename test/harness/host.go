package harness

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// hostTimeout bounds how long a host runs that OnDebian has started: its processors are emulated.
const hostTimeout = 3 * time.Minute

// OnDebian runs a shell script as root of a host with Debian's kernel, which has a module where this
// one has none. Programs are this host's, by name or path, and found in PATH there. The test fails
// unless the script ends with 0. It returns what was printed.
func OnDebian(t testing.TB, script string, programs ...string) string {
	t.Helper()
	dir := t.TempDir()
	file, initial := filepath.Join(dir, "script"), filepath.Join(dir, "initial")
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		t.Fatal(err)
	}
	kernel := Kernel(t)
	buildGuest(t, "host.sh", initial, append([]string{kernel, file}, programs...)...)
	images, err := filepath.Glob(filepath.Join(kernel, "boot", "vmlinuz-*"))
	if err != nil || len(images) != 1 {
		t.Fatalf("%s has the kernels %v, %v", kernel, images, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), hostTimeout)
	defer cancel()
	out, err := exec.CommandContext(
		// Its clock counts instructions, and skips what it would sleep: so it is no slower on a busy host.
		ctx, "qemu-system-x86_64", "-accel", "tcg,thread=single", "-icount", "shift=0,sleep=off", "-cpu", "max,la57=off", "-m", "2048",
		"-nodefaults", "-no-reboot", "-display", "none", "-serial", "stdio", "-kernel", images[0], "-initrd", initial,
		"-append", "console=ttyS0 loglevel=2 panic=-1 mitigations=off random.trust_cpu=on no_timer_check",
	).CombinedOutput()
	const end = "the script has ended with "
	if said := string(out); err != nil || !strings.Contains(said, end+"0") {
		t.Fatalf("on Debian's kernel: %v\n%s", fmt.Sprint(err), said)
	}
	return string(out)
}
