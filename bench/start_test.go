package bench_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

const (
	// startedContainers is the number of containers whose start is timed.
	startedContainers = 100
	// idleScript does no work, so that running containers do not slow down the remaining starts.
	idleScript = "exec /busybox sleep 86400"
)

// BenchmarkStartVersusPodman starts 100 containers with Podman, and then as instances on one server
// and on three. Each side has already run one container of the image. Every container has a memory
// limit and a NIC on a bridge, except in the row without a network.
func BenchmarkStartVersusPodman(b *testing.B) {
	harness.NeedRoot(b)
	busybox, err := exec.LookPath("busybox")
	must(b, err)
	archive := filepath.Join(b.TempDir(), "files.tar")
	must(b, exec.Command("tar", "-C", filepath.Dir(busybox), "-chf", archive, "busybox").Run())
	for _, network := range []string{"bridge", "none"} {
		b.Run("podman/network="+network, func(b *testing.B) { startWithPodman(b, archive, network) })
	}
	for _, servers := range []int{1, 3} {
		b.Run(fmt.Sprintf("argon/servers=%d", servers), func(b *testing.B) {
			c := harness.Up(b, devcluster.Options{Servers: servers, Netns: true})
			c.Argon(c.S(1), "app", "run", "idle", archive, "--memory", "32MiB", "--", "/busybox", "sh", "-c", idleScript)
			began := time.Now()
			c.Argon(c.S(1), "app", "scale", "idle", strconv.Itoa(1+startedContainers))
			reportStart(b, time.Since(began))
		})
	}
}

// podmanScript prints the nanoseconds that Podman takes to start the containers, with two commands
// per CPU at a time. It runs in new namespaces, so that Podman's bridge, firewall rules and state do
// not touch the host, and none of its processes outlives the script.
const podmanScript = `
ip link set lo up
for dir in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $dir; done
podman="podman --root $DIR/storage --events-backend none --runtime runc --cgroup-manager cgroupfs"
run="$podman run -d --network $NETWORK --memory 32m --ulimit nofile=1024:1024 --ulimit nproc=1024:1024 localhost/idle /busybox sh -c"
trap '$podman rm --all --force --time 0 >/dev/null' EXIT
$podman import --quiet "$ARCHIVE" localhost/idle >/dev/null
$run "$SCRIPT" >/dev/null
began=$(date +%s%N)
seq $COUNT | xargs -P $((2 * $(nproc))) -I{} $run "$SCRIPT" >/dev/null
echo $(($(date +%s%N) - began))ns
test $($podman ps --quiet | wc -l) -gt $COUNT
`

func startWithPodman(b *testing.B, archive, network string) {
	cmd := exec.Command("unshare", "--net", "--pid", "--fork", "--mount-proc", "sh", "-ec", podmanScript)
	cmd.Env = append(os.Environ(), "DIR="+b.TempDir(), "ARCHIVE="+archive, "NETWORK="+network, "SCRIPT="+idleScript, "COUNT="+strconv.Itoa(startedContainers))
	cmd.Stderr = b.Output()
	out, err := cmd.Output()
	must(b, err)
	took, err := time.ParseDuration(strings.TrimSpace(string(out)))
	must(b, err)
	reportStart(b, took)
}

func reportStart(b *testing.B, took time.Duration) {
	b.ReportMetric(took.Seconds(), "s")
	b.ReportMetric(0, "ns/op")
}
