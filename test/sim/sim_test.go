package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/test/memory"
)

func TestMain(m *testing.M) {
	memory.Use()
	os.Exit(m.Run())
}

// TestFaults checks that no machine runs twice under any fault, and that eventually every machine
// runs and every volume has all its replicas.
func TestFaults(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute) // The timeout only detects a hang.
	defer cancel()
	const servers, lease = 10, 8 * time.Second // This is the largest cluster that two busy cores can run under the race detector.
	w := start(ctx, t, Options{Servers: servers, Agents: 3, Settings: &argonv1.Settings{Lease: durationpb.New(lease)}})
	until := func(what string, good func(Tally) bool) {
		t.Helper()
		if _, err := w.Until(ctx, what, good); err != nil {
			t.Fatal(err)
		}
	}

	lost, others := Servers(0, 1), Servers(1, servers-1)
	w.Kill(lost...)
	until("the leader has started to reschedule the lost machines", func(now Tally) bool { return now.Unplaced < len(lost)*MachinesEach })
	if _, err := w.KillLeader(ctx); err != nil {
		t.Fatal(err)
	}
	w.Compress(200) // The replica grace period of ten minutes exceeds this test's timeout.
	until("the cluster is healthy without the lost servers and the leader", Tally.Healthy)
	w.Compress(1)

	if err := errors.Join(w.Flap(ctx, others, servers/10, 2), w.CutSome(ctx, others, servers/2, lease+2*time.Second)); err != nil {
		t.Fatal(err)
	}
	w.Restore(lost...)
	if err := w.WaitForSteadyState(ctx); err != nil {
		t.Fatal(err)
	}
	run := w.GuestStarts()
	for i := range servers / 10 {
		if err := w.Restart(ctx, ID("s", i), ID("s", i+servers/2)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(w.Join(ctx, 2), w.WaitForSteadyState(ctx)); err != nil {
		t.Fatal(err)
	}
	if n := w.GuestStarts() - run; n > 0 {
		t.Errorf("restarting daemons restarted %d machines", n)
	}
	if err := w.Check(); err != nil {
		t.Error(err)
	}
}

// TestLeaderIsLost checks that no guest freezes when the cluster loses its leader, which is also the
// etcd leader. An etcd follower forwards lease renewals for only a limited number of servers and
// redirects the rest to the etcd leader. The test's cluster is large enough to exceed that limit.
//
// All servers reconnect within one process, which takes a fixed amount of CPU time. If the host withholds that time,
// a lapse says nothing about the protocol, so the experiment needs a longer lease. A fault in the protocol shows on
// a responsive host, or with every lease.
func TestLeaderIsLost(t *testing.T) {
	const firstLease, lastLease = 24 * time.Second, 192 * time.Second
	for lease, conclusive := firstLease, false; !conclusive; lease *= 2 {
		conclusive = true
		t.Run(lease.String(), func(t *testing.T) {
			lapses, starved := loseLeader(t, lease)
			if conclusive = lapses == 0 || starved < lease/4 || lease == lastLease; lapses > 0 && conclusive {
				t.Errorf("%d servers had to freeze their guests", lapses)
			}
			t.Logf("%d lapses; the test waited for a CPU for %v", lapses, starved)
		})
	}
}

// loseLeader kills the leader of a new cluster. It returns the number of lapses, and for how long the process was
// starved of CPU time meanwhile.
func loseLeader(t *testing.T, lease time.Duration) (lapses int, starved time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute) // The timeout only detects a hang.
	defer cancel()
	settings := &argonv1.Settings{Lease: durationpb.New(lease), Balance: argonv1.Balance_BALANCE_OFF}
	w := start(ctx, t, Options{Servers: 4, Settings: settings})
	if err := w.Join(ctx, 80); err != nil {
		t.Fatal(err)
	}
	var measuring sync.WaitGroup
	measuring.Go(func() {
		const step = 10 * time.Millisecond
		for before := time.Now(); backoff.Sleep(ctx, step) == nil; before = time.Now() {
			starved += max(0, time.Since(before)-2*step)
		}
	})
	_, err := w.KillLeader(ctx)
	lapses = w.Lapses()
	cancel()
	if measuring.Wait(); err != nil {
		t.Fatal(err)
	}
	return lapses, starved
}

// Machines fail over between confined servers, whose clients have no direct access to etcd.
func TestConfinedFailover(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // only detects a hang
	defer cancel()
	settings := &argonv1.Settings{Lease: durationpb.New(4 * time.Second), Balance: argonv1.Balance_BALANCE_OFF}
	w := start(ctx, t, Options{Servers: 4, Voters: 1, Confined: true, Settings: settings})
	if err := w.Join(ctx, 1); err != nil {
		t.Fatal(err)
	}
	for id, s := range w.servers {
		if _, err := s.cli.Get(ctx, "any"); status.Code(err) != codes.PermissionDenied {
			t.Errorf("direct read by server %s: got %v, want PermissionDenied", id, err)
		}
	}
	w.Kill(ID("s", 0))
	if _, err := w.Until(ctx, "all machines run", Tally.Up); err != nil {
		t.Fatal(err)
	}
	if err := w.Check(); err != nil {
		t.Error(err)
	}
}

// No machine restarts after a stall in which all leases expire.
func TestStall(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // only detects a hang
	defer cancel()
	settings := &argonv1.Settings{Lease: durationpb.New(3 * time.Second), Balance: argonv1.Balance_BALANCE_OFF}
	w := start(ctx, t, Options{Servers: 4, Agents: 1, Voters: 1, Settings: settings})
	checkLiveness(ctx, t, w)
	before := w.GuestStarts()
	if err := errors.Join(w.Stall(ctx, w.Lease()+time.Second), w.WaitForSteadyState(ctx), w.Check()); err != nil {
		t.Fatal(err)
	}
	if restarted, lapses := w.GuestStarts()-before, w.Lapses(); restarted > 0 || lapses < 4 {
		t.Errorf("%d machines restarted after %d lapses, want none after a lapse on every server", restarted, lapses)
	}
}

// checkLiveness checks how the only voter finds and probes late servers.
func checkLiveness(ctx context.Context, t *testing.T, w *World) {
	t.Helper()
	v := w.firstVoter()
	late, ok := v.member.LateServers(ctx, time.Hour)
	if !ok || !slices.Contains(late, v.member.ID()) || !slices.Contains(late, ID("s", 0)) {
		t.Errorf("servers with less than an hour of their lease left: %v, %v; want all", late, ok)
	}
	if late, _ := v.member.LateServers(ctx, -time.Hour); len(late) > 0 {
		t.Errorf("servers whose leases expired an hour ago: %v", late)
	}
	own := proto.CloneOf(v.view.State().Servers.Get(v.member.ID()))
	if err := v.member.Probe(ctx, own); err != nil {
		t.Error(err)
	}
	stopped, err := net.Listen("tcp", "127.0.0.1:0") // It accepts connections like a stopped process.
	if err != nil {
		t.Fatal(err)
	}
	defer stopped.Close()
	own.Address, own.ApiPort = "127.0.0.1", uint32(stopped.Addr().(*net.TCPAddr).Port)
	ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	if v.member.Probe(ctx, own) == nil {
		t.Error("a port that does not respond passed the probe")
	}
}

// start creates a simulated cluster, by default with three voters.
func start(ctx context.Context, t *testing.T, o Options) *World {
	t.Helper()
	o.Dir, o.Network, o.Voters = t.TempDir(), fmt.Sprintf("127.%d.%d.", 64+rand.IntN(128), rand.IntN(256)), cmp.Or(o.Voters, 3)
	o.Heartbeat, o.Election = 150*time.Millisecond, 1500*time.Millisecond
	o.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	w, err := Start(ctx, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Close)
	return w
}
