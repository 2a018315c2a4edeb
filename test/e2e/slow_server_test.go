package e2e_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/test/harness"
)

// TestStallingVoters checks that a long lease is enough for slow servers, although etcd's election timeout is fixed.
// Each voter stalls half of the time, for up to six election timeouts.
func TestStallingVoters(t *testing.T) {
	const lease, maxStall = 30 * time.Second, 3 * time.Second
	c := harness.Up(t, devcluster.Options{Servers: 3, Settings: &argonv1.Settings{Lease: durationpb.New(lease)}})
	startCounter(t, c, "1") // Only a server with a workload reports a lapse of its lease.
	began := time.Now()
	var stalls sync.WaitGroup
	defer stalls.Wait()
	for _, s := range c.Servers() {
		stalls.Go(func() {
			for time.Since(began) < 4*lease && !t.Failed() {
				err := s.Pause(t.Context(), devcluster.Daemon)
				time.Sleep(rand.N(maxStall))
				if err := errors.Join(err, s.Resume()); err != nil {
					t.Error(err)
				}
				time.Sleep(rand.N(maxStall))
			}
		})
	}
	written, failed := 0, 0
	for ; time.Since(began) < 4*lease; time.Sleep(time.Second) {
		if _, err := c.S(1).Exec(t.Context(), "group", "create", fmt.Sprint("g", written+failed)); err != nil {
			t.Log(err)
			failed++
		} else {
			written++
		}
	}
	stalls.Wait()
	if t.Logf("%d writes succeeded, and %d failed", written, failed); written <= failed {
		t.Error("most writes have failed")
	}
	checkLeasesKept(c, began)
}

func checkLeasesKept(c *harness.Cluster, since time.Time) {
	c.T.Helper()
	for _, reason := range []string{"server-lost", "server-fenced", "server-lease-lapsed"} {
		if events := c.Events(c.S(1), reason, since); len(events) > 0 {
			c.T.Errorf("a server has lost its lease: %v", events)
		}
	}
}
