package bench_test

import (
	"context"
	"flag"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

var loadTime = flag.Duration("load-time", 2*time.Minute, "duration of each load in BenchmarkNeedlessTakeovers")

// BenchmarkNeedlessTakeovers overloads the host of healthy clusters that differ only in their lease. It counts how often a server
// froze its workloads, and how often the cluster took a server for lost.
func BenchmarkNeedlessTakeovers(b *testing.B) {
	harness.NeedRoot(b)
	worker := harness.StaticBinary(b, "worker", "./test/program/worker")
	leases := []time.Duration{time.Second, 2 * time.Second, 3 * time.Second, 5 * time.Second}
	var clusters []*harness.Cluster
	for _, lease := range leases {
		c := harness.Up(b, devcluster.Options{Servers: 3, Netns: true, Settings: &argonv1.Settings{Lease: durationpb.New(lease)}})
		c.Argon(c.S(1), "app", "run", "worker", worker, "--instances", "3", "--memory", "32MiB")
		clusters = append(clusters, c)
	}
	for _, factor := range []int{5, 20, 60} {
		began := time.Now()
		stop := clusters[0].Oversubscribe(factor)
		saturateDisk(b, *loadTime)
		stop()
		time.Sleep(10 * time.Second) // A server reports a lapse once it has its lease again.
		for i, c := range clusters {
			count := func(reason string) int { return len(c.Events(c.S(1), reason, began)) }
			b.Logf("| %d busy processes per core | %v | %d lapses | %d takeovers |",
				factor, leases[i], count("server-fenced")+count("server-lease-lapsed"), count("server-lost"))
		}
	}
}

// saturateDisk writes and syncs large files on the disk of the temporary directory, for the given time.
func saturateDisk(b *testing.B, duration time.Duration) {
	ctx, cancel := context.WithTimeout(b.Context(), duration)
	defer cancel()
	file := filepath.Join(b.TempDir(), "load")
	for ctx.Err() == nil {
		if err := exec.CommandContext(ctx, "dd", "if=/dev/zero", "of="+file, "bs=1M", "count=512", "conv=fsync").Run(); ctx.Err() == nil {
			must(b, err)
		}
	}
}
