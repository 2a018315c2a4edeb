package mirror_test

import (
	"log/slog"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/storetest"
)

func TestStore(t *testing.T) {
	storetest.Run(t, func(t *testing.T, w storetest.Env) volume.Store {
		log := slog.New(slog.DiscardHandler)
		replicas, err := replica.Open(replica.Options{FS: w.Disk, Dir: w.Dir, ClusterID: "c", BootID: "b", Log: log, Promises: &replica.PromiseOptions{
			FS: layer.OS{}, Dir: t.TempDir(), Now: boottime.Now, Limit: func() time.Duration { return time.Second },
		}})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = replicas.Close() })
		return &mirror.Store{
			ServerID: storetest.ServerID, ClusterID: "c", Replicas: replicas, Catalog: w.Records, View: w.Records, Group: mirror.NoBarrier{}, Log: log,
		}
	})
}

// TestRolls checks that, in a large cluster, the interval between a volume's generations grows with
// the number of servers, so that the cluster-wide rate of new generations stays constant.
func TestRolls(t *testing.T) {
	for servers, want := range map[int]time.Duration{0: 30 * time.Second, 300: 30 * time.Second, 5000: 500 * time.Second} {
		if got := mirror.RollEvery(servers); got != want {
			t.Errorf("with %d servers a volume rolls every %s, want %s", servers, got, want)
		}
	}
}
