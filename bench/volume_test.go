package bench_test

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var (
	volumeMiB = flag.Int("volume-mib", 2048, "size of the measured volume in MiB")
	store     = flag.String("store", "mirror", "store of the measured volume: mirror or local")
	fioTime   = flag.Duration("fio-time", time.Second, "duration of each fio run")
	earlier   = flag.String("before", "", "path of another argon binary to measure alternately with this build")
	only      = flag.String("loads", "", "run only the loads whose names match this regular expression")
	fioRounds = flag.Int("fio-rounds", 9, "number of fio runs per load; the median is reported")
)

// singlePass makes fio process the whole target exactly once.
var singlePass = []string{"--time_based=0", "--runtime=0"}

var (
	manyWrites = load{name: "4k random write, 32 at a time", rw: "randwrite", block: "4k", depth: 32}
	manyReads  = load{name: "4k random read, 32 at a time", rw: "randread", block: "4k", depth: 32, warm: true}
	stream     = load{name: "1 MiB write, 8 at a time", rw: "write", block: "1m", depth: 8}
)

var loads = []load{
	{name: "4k random write, 1 at a time", rw: "randwrite", block: "4k", depth: 1},
	{name: "4k random write, 16 at a time", rw: "randwrite", block: "4k", depth: 16}, // the maximum queue depth that QEMU uses
	manyWrites,
	{name: "4k write + flush, 1 at a time", rw: "randwrite", block: "4k", depth: 1, more: []string{"--fsync=1"}},
	{name: "4k write + flush, beside a stream", rw: "randwrite", block: "4k", depth: 1, more: []string{"--fsync=1"}, background: &stream},
	manyReads,
	{name: "1 MiB write, 8 at a time, until on disk", rw: "write", block: "1m", depth: 8, more: singlePass},
	{name: "cold 4k random read, 32 at a time", rw: "randread", block: "4k", depth: 32, cold: true},
	{name: "cold 1 MiB read, 8 at a time", rw: "read", block: "1m", depth: 8, more: singlePass, cold: true},
	{name: "1 MiB read, 8 at a time", rw: "read", block: "1m", depth: 8},
	{name: "4k random write, 32 at a time, after those reads", rw: "randwrite", block: "4k", depth: 32},
}

// BenchmarkVolume measures a two-replica volume that is accessed on its primary. It compares the
// volume with a file on the same disk that is accessed with direct I/O. If Ceph is installed, it
// also compares it with a two-replica RBD image. All targets are prefilled, and each round measures
// them in turn. With -before, it compares only the two builds.
func BenchmarkVolume(b *testing.B) {
	needFio(b)
	c := harness.Up(b, devcluster.Options{Servers: 3})
	targets := append([]target{volumeTarget(b, c, "bench")}, earlierVolume(b, 3)...)
	if len(targets) > 1 {
		compare(b, loads, targets)
		return
	}
	targets = append(targets, fileTarget(b))
	if missing := missingPrograms("ceph-mon", "ceph-mgr", "ceph-osd", "ceph", "rbd"); len(missing) == 0 {
		targets = append(targets, cephImage(b))
	} else {
		b.Logf("skipping Ceph: %s not found; run make needs-ceph to install it", strings.Join(missing, ", "))
	}
	if len(missingPrograms("nbdkit", "qemu-nbd")) == 0 {
		targets = append(targets, nbdkit(b, "file", emptyFile(b), "fadvise=random"), nbdkit(b, "null", fmt.Sprintf("%dM", *volumeMiB), "--threads=1"), quorum(b))
	}
	reportIdleCPU(b, targets)
	compare(b, loads, targets)
}

// reportIdleCPU reports the CPU usage of each target's processes while idle.
func reportIdleCPU(b *testing.B, targets []target) {
	const long = idleTime / 3
	time.Sleep(long)
	var before []time.Duration
	for _, t := range targets {
		before = append(before, cpuOf(b, t))
	}
	time.Sleep(long)
	for i, t := range targets {
		b.Logf("| idle | %s | %.1f %% of a core |", t.name, 100*float64(cpuOf(b, t)-before[i])/float64(long))
	}
}

// BenchmarkCores measures a volume whose servers are limited to 1, 2, 4 and more cores, up to the
// number available.
func BenchmarkCores(b *testing.B) {
	needFio(b)
	var targets []target
	for cores := 1; cores <= runtime.NumCPU(); cores *= 2 {
		limit := fmt.Sprint("GOMAXPROCS=", cores)
		t := volumeTarget(b, harness.Up(b, devcluster.Options{Servers: 2, Env: []string{limit}}), "bench")
		t.name = limit
		targets = append(targets, t)
	}
	compare(b, []load{manyWrites, manyReads, stream}, targets)
}

// compare fills the targets with data and measures them in turn. It reports each target's results
// relative to those of the first target.
func compare(b *testing.B, loads []load, targets []target) {
	for _, t := range targets {
		t.fill(b)
	}
	b.Log("| load | | IOPS | min–max | p50 | p50 with submission | p99 | p99 : p50 | CPU | IOPS ratio (first : this) | quartiles | p50 ratio |")
	for _, l := range loads {
		if !regexp.MustCompile(*only).MatchString(l.name) {
			continue
		}
		results := make([][]result, len(targets))
		for round := range *fioRounds {
			for n := range targets {
				i := (round + n) % len(targets) // rotate the order of the targets
				results[i] = append(results[i], fio(b, l, targets[i], *fioTime))
			}
		}
		for i, t := range targets {
			r := median(results[i])
			iops := quartiles(results[0], results[i], func(r result) float64 { return r.iops })
			p50 := quartiles(results[0], results[i], func(r result) float64 { return r.p50Total })
			b.Logf("| %s | %s | %.0f | %.0f–%.0f | %.0f µs | %.0f µs | %.0f µs | %.1f | %.2f s | %.2f | %.2f–%.2f | %.2f |",
				l.name, t.name, r.iops, slices.MinFunc(results[i], compareIOPS).iops, slices.MaxFunc(results[i], compareIOPS).iops,
				r.p50, r.p50Total, r.p99, r.p99/r.p50, r.cpu, iops[1], iops[0], iops[2], p50[1])
		}
	}
	b.ReportMetric(0, "ns/op")
}

// missingPrograms returns the programs that are not installed.
func missingPrograms(apps ...string) []string {
	return slices.DeleteFunc(apps, func(p string) bool {
		_, err := exec.LookPath(p)
		return err == nil
	})
}

// volumeTarget creates a volume and connects to it on its primary.
func volumeTarget(b *testing.B, c *harness.Cluster, name string) target {
	s := c.S(1)
	c.Argon(s, "volume", "create", name, "--size", fmt.Sprintf("%dMiB", *volumeMiB), "--store", *store)
	c.Healthy(s, name)
	v, err := c.Volume(s, name)
	must(b, err)
	primary := c.ByID(s, v.GetStatus().GetReplicas()[0].GetServerId())
	uri, end, err := c.Connect(primary, name)
	must(b, err)
	return target{name: "volume", drive: uri, args: []string{"--ioengine=nbd", "--uri=" + uri}, disconnect: end, pids: func() []int {
		var all []int
		for _, s := range c.Servers() {
			pids, err := s.PIDs(devcluster.Daemon)
			must(b, err)
			all = append(all, pids...)
		}
		return all
	}}
}

// earlierVolume returns a volume in a cluster that runs the older argon binary named by the -before
// flag. It returns nil if that flag is not set.
func earlierVolume(b *testing.B, servers int) []target {
	if *earlier == "" {
		return nil
	}
	t := volumeTarget(b, harness.Up(b, devcluster.Options{Servers: servers, Binary: *earlier}), "bench")
	t.name = "before"
	return []target{t}
}

func emptyFile(b *testing.B) string {
	file := filepath.Join(b.TempDir(), "raw")
	must(b, errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, int64(*volumeMiB)<<20)))
	return file
}

// nbdkit returns a target that shows the baseline cost of any backend behind an NBD socket. The
// file plugin keeps one copy of the data in the page cache and uses no network. The null plugin
// does nothing.
func nbdkit(b *testing.B, plugin string, args ...string) target {
	socket := filepath.Join(b.TempDir(), "socket")
	return startNBDServer(b, "nbdkit "+plugin, socket, append([]string{"nbdkit", "--foreground", "--unix", socket, plugin}, args...)...)
}

// quorum returns a baseline target for a volume with two replicas: QEMU's quorum driver writes to a
// local file and to a file served by another process. This is equivalent to a volume's data path
// without TCP, encryption, per-region generation tracking and failover.
func quorum(b *testing.B) target {
	far, socket := filepath.Join(b.TempDir(), "far"), filepath.Join(b.TempDir(), "socket")
	second := startNBDServer(b, "", far, "qemu-nbd", "--persistent", "--format=raw", "--socket", far, emptyFile(b))
	t := startNBDServer(b, "QEMU's quorum", socket, "qemu-nbd", "--persistent", "--shared=2", "--socket", socket, "--image-opts",
		"driver=quorum,vote-threshold=1,read-pattern=fifo,children.0.driver=file,children.0.filename="+emptyFile(b)+
			",children.1.driver=nbd,children.1.server.type=unix,children.1.server.path="+far)
	first := t.pids
	t.pids = func() []int { return append(first(), second.pids()...) }
	return t
}

// startNBDServer starts a program that serves NBD on a socket.
func startNBDServer(b *testing.B, name, socket string, command ...string) target {
	cmd := exec.CommandContext(b.Context(), command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	must(b, cmd.Start())
	b.Cleanup(func() { _ = cmd.Wait() })
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(socket); err == nil {
			break
		} else if time.Since(began) > time.Minute {
			b.Fatalf("%s is not listening: %v", command[0], err)
		}
	}
	return target{
		name: name, args: []string{"--ioengine=nbd", "--uri=nbd+unix:///?socket=" + socket},
		pids: func() []int { return []int{cmd.Process.Pid} },
	}
}

func fileTarget(b *testing.B) target {
	file := emptyFile(b)
	return target{name: "file", drive: file, args: []string{"--ioengine=libaio", "--direct=1", "--filename=" + file}, pids: func() []int { return nil }}
}

// cephImage starts a private Ceph cluster. See ceph/up.sh.
func cephImage(b *testing.B) target {
	dir := b.TempDir()
	up := exec.Command("ceph/up.sh", dir, strconv.Itoa(*volumeMiB))
	up.Stderr = os.Stderr
	in, err := up.StdinPipe()
	must(b, err)
	out, err := up.StdoutPipe()
	must(b, err)
	must(b, up.Start())
	b.Cleanup(func() {
		_ = in.Close()
		_ = up.Wait()
	})
	line, err := bufio.NewReader(out).ReadString('\n')
	if line != "ready\n" {
		b.Fatalf("Ceph failed to start: %q, %v", line, err)
	}
	b.Setenv("CEPH_CONF", filepath.Join(dir, "ceph.conf"))
	return target{name: "ceph", args: []string{"--ioengine=rbd", "--clientname=admin", "--pool=rbd", "--rbdname=bench"}, pids: func() []int {
		files, err := filepath.Glob(filepath.Join(dir, "*.pid"))
		must(b, err)
		var all []int
		for _, f := range files {
			text, err := os.ReadFile(f)
			must(b, err)
			pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
			must(b, err)
			all = append(all, pid)
		}
		return all
	}}
}
