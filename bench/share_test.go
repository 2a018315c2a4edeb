package bench_test

import (
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephtest"
	"github.com/argon-cluster/argon/test/harness"
)

// shareTargets lists the NFS servers that BenchmarkShare compares with the first one. The start
// function returns the address of a server that the machine "client" may mount.
var shareTargets = []struct {
	name  string
	start func(b *testing.B, c *harness.Cluster, name string) string
}{
	{"plain", startPlainGanesha},
	{"mirror", func(b *testing.B, c *harness.Cluster, name string) string {
		return createShare(b, c, name, "--replicas", "2")
	}},
	{"cephfs", func(b *testing.B, c *harness.Cluster, name string) string {
		cephtest.Require(b)
		args := []string{"store", "create", "big"}
		for _, s := range c.Servers() {
			args = append(args, "--disk", s.Name+":"+cephtest.Device(b, 8<<30))
		}
		c.Argon(c.S(1), args...)
		return createShare(b, c, name, "--store", "big")
	}},
}

// shareLoads lists shell commands that run in this order in an empty directory. Each does a fixed
// amount of work, in the given unit.
var shareLoads = []struct {
	name, command string
	amount        float64
	unit          string
}{
	{"streaming write", "dd if=/tmp/random of=file bs=1M conv=fsync", 128, "MiB"},
	{"streaming read", "dd if=file of=/dev/null bs=1M iflag=direct", 128, "MiB"},
	{"4 KiB synced write", "dd if=/tmp/random of=file bs=4k count=2000 oflag=direct,dsync conv=notrunc", 2000, "writes"},
	{"4 KiB read", "dd if=file of=/dev/null bs=4k count=4000 iflag=direct", 4000, "reads"},
	{"untar", "tar -xf /tmp/files.tar && sync .", 300, "files"},
}

const shareRounds = 5

// BenchmarkShare runs loads from an emulated Debian guest on a share, and on NFS-Ganesha over a local
// directory. The targets alternate, so each ratio compares two adjacent runs.
func BenchmarkShare(b *testing.B) {
	harness.NeedRoot(b)
	run := startShareClient(b)
	for _, l := range shareLoads {
		rates, ratios := make([][]float64, len(shareTargets)), make([][]float64, len(shareTargets))
		for round := range shareRounds {
			for i, t := range shareTargets {
				run(fmt.Sprintf("mkdir -p /mnt/%s/%d && cd /mnt/%[1]s/%[2]d", t.name, round))
				began := time.Now()
				run(l.command)
				rates[i] = append(rates[i], l.amount/time.Since(began).Seconds())
				ratios[i] = append(ratios[i], rates[i][round]/rates[0][round])
			}
		}
		for i, t := range shareTargets {
			slices.Sort(rates[i])
			slices.Sort(ratios[i])
			b.Logf("%-18s %-8s %7.1f %s/s, ratio %.2f (%.2f to %.2f)", l.name, t.name, rates[i][shareRounds/2], l.unit,
				ratios[i][shareRounds/2], ratios[i][0], ratios[i][shareRounds-1])
		}
	}
}

// startShareClient boots a guest that has every target mounted at /mnt/NAME, and returns a function
// that runs a command in it.
func startShareClient(b *testing.B) (run func(command string)) {
	image := harness.ShareClientImage(b)
	c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true})
	c.Argon(c.S(1), "image", "import", "debian", image)
	c.Argon(c.S(1), "machine", "create", "client", "--image", "debian", "--memory", "768MiB")
	console := c.Console(c.S(1), "client")
	console.Expect("client has address")
	run = func(command string) {
		if !console.Succeeds(command) {
			b.Fatalf("%s failed:\n%s", command, console.Output())
		}
	}
	for _, t := range shareTargets {
		m := share.Mount{Address: netip.MustParseAddr(t.start(b, c, t.name)), Path: "/mnt/" + t.name}
		run(fmt.Sprintf("mkdir %s && until mount -t %s -o %s %s %[1]s; do sleep 1; done", m.Path, share.FileSystemType, m.Options(), m.Source()))
	}
	run("head -c 128M /dev/urandom >/tmp/random && find /usr/share/perl -name '*.pm' | sort | head -n 300 | tar -cf /tmp/files.tar -T -")
	return run
}

func createShare(b *testing.B, c *harness.Cluster, name string, flags ...string) string {
	c.Argon(c.S(1), append([]string{"share", "create", name, "--size", "2GiB"}, flags...)...)
	c.Argon(c.S(1), "share", "allow", name, "machine/client")
	res, err := client.Get[*argonv1.Share](b.Context(), c.API(c.S(1)), name)
	must(b, err)
	return res.GetStatus().GetAddresses()[0]
}

const plainGaneshaConfig = `NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSV4 { Graceless = true; RecoveryRoot = "DIR"; Only_Numeric_Owners = true; }
NFS_KRB5 { Active_krb5 = false; }
EXPORT { Export_Id = 1; Path = "DIR"; Pseudo = "/"; Protocols = 4; SecType = sys; Access_Type = RW; Squash = No_Root_Squash; FSAL { Name = VFS; } }
`

// startPlainGanesha exports a local directory in the network namespace of the cluster's clients.
func startPlainGanesha(b *testing.B, c *harness.Cluster, _ string) string {
	dir := b.TempDir()
	config := filepath.Join(dir, "ganesha.conf")
	must(b, os.WriteFile(config, []byte(strings.ReplaceAll(plainGaneshaConfig, "DIR", dir)), 0o600))
	cmd := exec.CommandContext(b.Context(), "ganesha.nfsd", "-F", "-f", config, "-L", config+".log", "-p", config+".pid")
	must(b, c.AtClients(cmd.Start))
	b.Cleanup(func() { _ = cmd.Wait() }) // The benchmark's context has killed the process.
	return devcluster.LANAddress
}
