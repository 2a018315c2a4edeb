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
	volumeMiB = flag.Int("volume-mib", 2048, "size of the volume that is measured")
	fioTime   = flag.Duration("fio-time", time.Second, "how long each measurement takes")
	earlier   = flag.String("before", "", "another build of argon, which is measured by turns with this one")
	only      = flag.String("loads", "", "only the loads whose names match this")
	fioRounds = flag.Int("fio-rounds", 9, "how often each is repeated; the median counts")
)

// once goes through the whole target one time.
var once = []string{"--time_based=0", "--runtime=0"}

var (
	manyWrites = load{name: "4k random write, 32 at a time", rw: "randwrite", block: "4k", depth: 32}
	manyReads  = load{name: "4k random read, 32 at a time", rw: "randread", block: "4k", depth: 32, warm: true}
	stream     = load{name: "1 MiB write, 8 at a time", rw: "write", block: "1m", depth: 8}
)

var loads = []load{
	{name: "4k random write, 1 at a time", rw: "randwrite", block: "4k", depth: 1},
	{name: "4k random write, 16 at a time", rw: "randwrite", block: "4k", depth: 16}, // QEMU's most
	manyWrites,
	{name: "4k write + flush, 1 at a time", rw: "randwrite", block: "4k", depth: 1, more: []string{"--fsync=1"}},
	{name: "4k write + flush, beside a stream", rw: "randwrite", block: "4k", depth: 1, more: []string{"--fsync=1"}, beside: &stream},
	manyReads,
	{name: "1 MiB write, 8 at a time, until on disk", rw: "write", block: "1m", depth: 8, more: once},
	{name: "cold 4k random read, 32 at a time", rw: "randread", block: "4k", depth: 32, cold: true},
	{name: "cold 1 MiB read, 8 at a time", rw: "read", block: "1m", depth: 8, more: once, cold: true},
	{name: "1 MiB read, 8 at a time", rw: "read", block: "1m", depth: 8},
	{name: "4k random write, 32 at a time, after those reads", rw: "randwrite", block: "4k", depth: 32},
}

// BenchmarkVolume compares a volume with two replicas, used on its holder, with
// a file on the same disk that is written past the page cache, and, where Ceph
// is installed, with an RBD image of two replicas. All were filled before, and
// each round measures one after the other.
func BenchmarkVolume(b *testing.B) {
	needFio(b)
	c := harness.Up(b, devcluster.Options{Servers: 3})
	targets := []target{aVolume(b, c, "bench"), aFile(b)}
	targets = append(targets, earlierVolume(b, 3)...)
	if missing := lacking("ceph-mon", "ceph-mgr", "ceph-osd", "ceph", "rbd"); len(missing) == 0 {
		targets = append(targets, cephImage(b))
	} else {
		b.Logf("Ceph is left out: there is no %s here; make needs-ceph installs it", strings.Join(missing, ", "))
	}
	if len(lacking("nbdkit", "qemu-nbd")) == 0 {
		targets = append(targets, nbdkit(b, "file", emptyFile(b), "fadvise=random"), nbdkit(b, "null", fmt.Sprintf("%dM", *volumeMiB), "--threads=1"), quorum(b))
	}
	standStill(b, targets)
	compare(b, loads, targets)
}

// standStill reports what the processes of each target use while nothing is asked of them.
func standStill(b *testing.B, targets []target) {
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

// BenchmarkCores measures a volume whose servers may use 1, 2, 4 and more cores, as far as there are.
func BenchmarkCores(b *testing.B) {
	needFio(b)
	var targets []target
	for cores := 1; cores <= runtime.NumCPU(); cores *= 2 {
		limit := fmt.Sprint("GOMAXPROCS=", cores)
		t := aVolume(b, harness.Up(b, devcluster.Options{Servers: 2, Env: []string{limit}}), "bench")
		t.name = limit
		targets = append(targets, t)
	}
	compare(b, []load{manyWrites, manyReads, stream}, targets)
}

// compare fills the targets, and measures them by turns beside the first.
func compare(b *testing.B, loads []load, targets []target) {
	for _, t := range targets {
		t.fill(b)
	}
	b.Log("| load | | IOPS | least–most | p50 | with submitting | p99 | p99 : p50 | CPU | the first : this | quartiles | the same of the p50 |")
	for _, l := range loads {
		if !regexp.MustCompile(*only).MatchString(l.name) {
			continue
		}
		results := make([][]result, len(targets))
		for round := range *fioRounds {
			for n := range targets {
				i := (round + n) % len(targets) // none is always the first
				results[i] = append(results[i], fio(b, l, targets[i], *fioTime))
			}
		}
		for i, t := range targets {
			r := median(results[i])
			iops := quartiles(results[0], results[i], func(r result) float64 { return r.iops })
			p50 := quartiles(results[0], results[i], func(r result) float64 { return r.whole })
			b.Logf("| %s | %s | %.0f | %.0f–%.0f | %.0f µs | %.0f µs | %.0f µs | %.1f | %.2f s | %.2f | %.2f–%.2f | %.2f |",
				l.name, t.name, r.iops, slices.MinFunc(results[i], slower).iops, slices.MaxFunc(results[i], slower).iops,
				r.p50, r.whole, r.p99, r.p99/r.p50, r.cpu, iops[1], iops[0], iops[2], p50[1])
		}
	}
	b.ReportMetric(0, "ns/op")
}

// lacking is which of some programs are not installed.
func lacking(apps ...string) []string {
	return slices.DeleteFunc(apps, func(p string) bool {
		_, err := exec.LookPath(p)
		return err == nil
	})
}

// aVolume is a new volume, used on its holder until end.
func aVolume(b *testing.B, c *harness.Cluster, name string) target {
	s := c.S(1)
	c.Argon(s, "volume", "create", name, "--size", fmt.Sprintf("%dMiB", *volumeMiB))
	c.Healthy(s, name)
	v, err := c.Volume(s, name)
	must(b, err)
	primary := c.ByID(s, v.GetVolume().GetReplicas()[0].GetServerId())
	uri, end, err := c.Connect(primary, name)
	must(b, err)
	return target{name: "volume", drive: uri, args: []string{"--ioengine=nbd", "--uri=" + uri}, end: end, pids: func() []int {
		var all []int
		for _, s := range c.Servers() {
			pids, err := s.PIDs(devcluster.Daemon)
			must(b, err)
			all = append(all, pids...)
		}
		return all
	}}
}

// earlierVolume is one of a cluster of the build that -before names; none without that.
func earlierVolume(b *testing.B, servers int) []target {
	if *earlier == "" {
		return nil
	}
	t := aVolume(b, harness.Up(b, devcluster.Options{Servers: servers, Binary: *earlier}), "bench")
	t.name = "before"
	return []target{t}
}

func emptyFile(b *testing.B) string {
	file := filepath.Join(b.TempDir(), "raw")
	must(b, errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, int64(*volumeMiB)<<20)))
	return file
}

// nbdkit shows what is left for anything behind an NBD socket: its plugin file keeps one copy in the page cache, without
// a network, and null does nothing at all.
func nbdkit(b *testing.B, plugin string, args ...string) target {
	socket := filepath.Join(b.TempDir(), "socket")
	return served(b, "nbdkit "+plugin, socket, append([]string{"nbdkit", "--foreground", "--unix", socket, plugin}, args...)...)
}

// quorum shows what is left for two copies: QEMU's quorum driver writes to a file, and to another process's. That is
// a volume's way, without TCP, encryption, stamps and failover.
func quorum(b *testing.B) target {
	far, socket := filepath.Join(b.TempDir(), "far"), filepath.Join(b.TempDir(), "socket")
	second := served(b, "", far, "qemu-nbd", "--persistent", "--format=raw", "--socket", far, emptyFile(b))
	t := served(b, "QEMU's quorum", socket, "qemu-nbd", "--persistent", "--shared=2", "--socket", socket, "--image-opts",
		"driver=quorum,vote-threshold=1,read-pattern=fifo,children.0.driver=file,children.0.filename="+emptyFile(b)+
			",children.1.driver=nbd,children.1.server.type=unix,children.1.server.path="+far)
	first := t.pids
	t.pids = func() []int { return append(first(), second.pids()...) }
	return t
}

// served starts a program that serves NBD at a socket.
func served(b *testing.B, name, socket string, command ...string) target {
	cmd := exec.CommandContext(b.Context(), command[0], command[1:]...)
	cmd.Stderr = os.Stderr
	must(b, cmd.Start())
	b.Cleanup(func() { _ = cmd.Wait() })
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(socket); err == nil {
			break
		} else if time.Since(began) > time.Minute {
			b.Fatalf("%s does not listen: %v", command[0], err)
		}
	}
	return target{
		name: name, args: []string{"--ioengine=nbd", "--uri=nbd+unix:///?socket=" + socket},
		pids: func() []int { return []int{cmd.Process.Pid} },
	}
}

func aFile(b *testing.B) target {
	file := emptyFile(b)
	return target{name: "file", drive: file, args: []string{"--ioengine=libaio", "--direct=1", "--filename=" + file}, pids: func() []int { return nil }}
}

// cephImage starts a Ceph of its own. See ceph/up.sh.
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
		b.Fatalf("Ceph does not start: %q, %v", line, err)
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
