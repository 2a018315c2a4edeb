package bench_test

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
	"github.com/argon-cluster/argon/test/harness"
)

var backupMiB = flag.Int64("backup-mib", 4096, "size of the image in the backup benchmarks")

// backupBench is a server with a backup target in a directory.
type backupBench struct {
	*harness.Cluster
	b      *testing.B
	target harness.BackupTarget
	random *rand.ChaCha8
}

func newBackupBench(b *testing.B) *backupBench {
	c := harness.Up(b, devcluster.Options{Servers: 1, Settings: &argonv1.Settings{Lease: durationpb.New(30 * time.Second)}})
	b.ReportMetric(0, "ns/op")
	return &backupBench{c, b, c.NewBackupTarget(), rand.NewChaCha8([32]byte{})}
}

func (c *backupBench) argon(format string, args ...any) {
	c.Argon(c.S(1), strings.Fields(fmt.Sprintf(format, args...))...)
}

// write stores the same new data in ranges of a volume and of some files. Half of each 4 KiB block is
// random, and the other half compresses well.
func (c *backupBench) write(name string, ranges []volume.Range, files ...io.WriterAt) {
	uri, disconnect, err := c.Connect(c.S(1), name)
	must(c.b, err)
	defer disconnect()
	device, err := nbdclient.DialURI(c.b.Context(), uri)
	must(c.b, err)
	buf := bytes.Repeat([]byte("compressible... "), 1<<16)
	for r := range volume.SplitRanges(ranges, int64(len(buf))) {
		for block := range slices.Chunk(buf[:r.Len()], 4096) {
			_, _ = c.random.Read(block[:2048])
		}
		for _, to := range append(files, device) {
			_, err := to.WriteAt(buf[:r.Len()], r.Start)
			must(c.b, err)
		}
	}
	must(c.b, errors.Join(device.Flush(), device.Close()))
}

// spread returns count ranges of the given length, evenly spaced in size bytes.
func spread(size, count, length int64) (ranges []volume.Range) {
	for i := range count {
		start := size / count * i &^ 4095
		ranges = append(ranges, volume.Range{Start: start, End: start + length&^4095})
	}
	return ranges
}

// durably returns the time until an operation's output is on disk.
func durably(do func()) float64 {
	unix.Sync()
	start := time.Now()
	do()
	unix.Sync()
	return time.Since(start).Seconds()
}

// BenchmarkBackup compares backups and restores of a volume with restic's of the same image in a file.
func BenchmarkBackup(b *testing.B) {
	if len(missingPrograms("restic")) > 0 {
		b.Skip("needs restic")
	}
	c, dir, size := newBackupBench(b), b.TempDir(), *backupMiB<<20
	restic := func(args string) {
		cmd := exec.CommandContext(b.Context(), "restic", strings.Fields("--repo repo --cache-dir cache "+args)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "RESTIC_PASSWORD=bench")
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("restic %s: %v\n%s", args, err, out)
		}
	}
	compare := func(what, ours, theirs string) {
		var j *argonv1.BackupJob
		x, y := durably(func() { j = c.BackupJob(c.S(1), strings.Fields(ours)...) }), durably(func() { restic(theirs) })
		b.Logf("| %s | %.2f s | %.2f s | %.1f | %.1f %% | %d MiB |", what, x, y, y/x, 100*float64(j.GetReadBytes())/float64(size), j.GetUploadedBytes()>>20)
	}
	image, err := os.Create(filepath.Join(dir, "image"))
	must(b, err)
	defer image.Close()
	restic("init")
	c.argon("volume create data --replicas 1 --size %dMiB", *backupMiB)

	b.Log("| | Argon | restic | Speedup | Read | Uploaded |")
	c.write("data", spread(size, 1, size), image)
	compare("First backup", "create volume/data", "backup image")
	c.write("data", spread(size, 5, size/500), image)
	compare("1 % changed in 5 regions", "create volume/data", "backup image")
	for range 3 { // Both are limited by the disk, whose speed varies.
		compare("Full restore", "restore volume/data --as copy", "restore latest --target restored")
		c.argon("volume rm copy --yes")
		must(b, os.RemoveAll(filepath.Join(dir, "restored")))
	}
	c.write("data", spread(size, size/100/4096, 4096), image)
	compare("1 % changed in scattered 4 KiB writes", "create volume/data", "backup image")
}

// BenchmarkBackupClones measures the space for ten clones, each of which differs by 1 % from their base.
func BenchmarkBackupClones(b *testing.B) {
	const size = 512 << 20
	c := newBackupBench(b)
	c.argon("volume create base --replicas 1 --size %dMiB", size>>20)
	c.write("base", spread(size, 1, size))
	c.argon("snapshot create base golden")
	var first, all int64
	for i := range 10 {
		c.argon("volume create clone%d --replicas 1 --snapshot base/golden", i)
		c.write(fmt.Sprint("clone", i), spread(size, 2, size/200))
		c.argon("backup create volume/clone%d", i)
		_, all = c.target.Chunks(0)
		first = cmp.Or(first, all)
	}
	b.Logf("one clone takes %d MiB, and ten take %.2f times as much", first>>20, float64(all)/float64(first))
}

// BenchmarkBackupSparse backs up a machine with 2 GiB of data all over a 1 TiB disk, and restores it live.
func BenchmarkBackupSparse(b *testing.B) {
	c := newBackupBench(b)
	c.argon("image import tiny %s", harness.TinyImage(b))
	c.argon("volume create vm --image tiny --size 1TiB --replicas 1")
	c.write("vm", spread(1<<40, 2048, 1<<20)[1:])
	c.argon("machine create vm --volume vm --memory 128MiB --publish 8080:80 --stopped")
	boot := func(command string) {
		start := time.Now()
		c.argon("%s", command)
		c.Running(c.S(1), "vm")
		running := time.Since(start)
		c.Eventually("the guest responds", func() bool { return c.Get("http://"+net.JoinHostPort(c.S(1).Address, "8080")) != "" })
		b.Logf("%s: running after %.1f s, and serving HTTP after %.1f s", command, running.Seconds(), time.Since(start).Seconds())
	}
	boot("machine start vm")

	pids, err := c.S(1).PIDs(devcluster.Daemon)
	must(b, err)
	peak := func(when string) {
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pids[0]))
		must(b, err)
		b.Logf("peak resident memory of the daemon %s: %s", when, regexp.MustCompile(`VmHWM:\s*(.*)`).FindSubmatch(status)[1])
	}
	peak("before the backup")
	c.argon("backup create machine/vm")
	peak("after the backup")
	c.argon("machine stop vm --force")
	boot("backup restore machine/vm --replace --live")
	c.Eventually("the restore finishes", func() bool {
		v, err := c.Volume(c.S(1), "vm")
		return err == nil && v.GetStatus().GetRestore() == nil
	})
	peak("after the restore")
}
