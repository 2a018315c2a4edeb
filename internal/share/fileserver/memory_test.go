package fileserver

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/share"
)

// BenchmarkGaneshaMemory lists a million files with their attributes through a Ganesha that has a
// share's configuration. It fails if Ganesha's memory keeps growing.
func BenchmarkGaneshaMemory(b *testing.B) {
	const steps, dirs, files = 10, 100, 1000
	if _, err := exec.LookPath("nfs-ls"); err != nil || !Available() || os.Geteuid() != 0 {
		b.Skip("requires root, nfs-ganesha-vfs, xfsprogs and libnfs-utils")
	}
	export := isolatedXFS(b)
	for d := range steps * dirs {
		dir := filepath.Join(export, strconv.Itoa(d/dirs), strconv.Itoa(d))
		must(b, os.MkdirAll(dir, 0o755))
		for f := range files {
			must(b, unix.Mknod(filepath.Join(dir, strconv.Itoa(f)), unix.S_IFREG|0o644, 0))
		}
	}
	pid := serveToLibnfs(b, export)
	var peaks []int
	for step := range steps {
		listing := shell(b, fmt.Sprintf("nfs-ls -R 'nfs://127.0.0.1/%d?version=4'", step))
		if n := bytes.Count(listing, []byte("\n")); n < dirs*files {
			b.Fatalf("listed %d files, want %d", n, dirs*files)
		}
		peaks = append(peaks, peakMiB(b, pid))
	}
	b.Logf("peak resident MiB after each %d files: %v", dirs*files, peaks)
	if early, last := peaks[1], peaks[steps-1]; last > early*5/4 {
		b.Errorf("Ganesha's memory grew from %d MiB to %d MiB", early, last)
	}
}

// isolatedXFS moves the calling goroutine into new network and mount namespaces, and returns the
// directory of a new file system there.
func isolatedXFS(b *testing.B) string {
	runtime.LockOSThread() // The thread exits with the goroutine.
	must(b, unix.Unshare(unix.CLONE_NEWNET|unix.CLONE_NEWNS))
	dir, image := b.TempDir(), filepath.Join(b.TempDir(), "xfs")
	shell(b, fmt.Sprintf("mount --make-rprivate / && ip link set lo up && truncate -s 4G %s && mkfs.xfs -q %[1]s && mount -o loop %[1]s %s", image, dir))
	b.Cleanup(func() { must(b, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// serveToLibnfs starts Ganesha and returns its PID. It also enables NFS 4.0, which libnfs needs.
func serveToLibnfs(b *testing.B, export string) int {
	config := filepath.Join(b.TempDir(), "ganesha.conf")
	text := strings.NewReplacer(
		path.Join(share.VolumeDir, exportDir), export, liveRecordsDir, b.TempDir(), "Minor_Versions = ", "Minor_Versions = 0, ",
	).Replace(ganeshaConfig(share.Export{Clients: []share.Client{{Prefix: netip.MustParsePrefix("127.0.0.1/32")}}}, volumeBackend(), ""))
	must(b, os.WriteFile(config, []byte(text), 0o600))
	cmd := exec.CommandContext(b.Context(), ganeshaPath, "-F", "-f", config, "-L", config+".log", "-p", config+".pid")
	must(b, cmd.Start())
	b.Cleanup(func() { _ = cmd.Wait() }) // The benchmark's context has killed the process.
	shell(b, "for _ in $(seq 60); do nfs-ls 'nfs://127.0.0.1/0?version=4' && exit; sleep 1; done; cat "+config+".log; false")
	return cmd.Process.Pid
}

func shell(b *testing.B, script string) []byte {
	b.Helper()
	out, err := exec.Command("sh", "-c", script).CombinedOutput()
	if err != nil {
		b.Fatalf("%s: %v\n%s", script, err, out[max(0, len(out)-4000):])
	}
	return out
}

func peakMiB(b *testing.B, pid int) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	must(b, err)
	kib, err := strconv.Atoi(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindStringSubmatch(string(status))[1])
	must(b, err)
	return kib >> 10
}
