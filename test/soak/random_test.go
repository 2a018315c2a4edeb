package soak

import (
	"context"
	"net"
	"os"
	"sync"
	"testing"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/test/harness"
	"github.com/argon-cluster/argon/test/random"
)

// TestSoakRandom runs the random tester against five real servers, under the faults of TestSoak. It is a
// separate test because drains restart workloads, which TestSoak forbids.
func TestSoakRandom(t *testing.T) {
	w, during := newSoakEnv(t)
	w.runRandomTester(func() {
		if err := w.runSchedule(t.Context(), Schedule(w.seed, servers, during), during); err != nil {
			t.Error(err)
		}
	})
}

// runRandomTester sends random calls until the function returns, and then checks the cluster. The function must
// revert the faults that it injects.
func (w *soakEnv) runRandomTester(meanwhile func()) {
	t := w.T
	tester, err := random.New(t.Context(), w.randomCluster(), t)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var working sync.WaitGroup
	working.Go(func() {
		for seed := w.seed; ctx.Err() == nil; seed++ {
			// The tester's machines have no operating system, and would keep the CPUs busy.
			tester.Run(ctx, random.Generate(seed, 50, "machines", "floating-ips", "cluster", "faults"))
		}
	})
	meanwhile()
	stop()
	working.Wait()
	w.awaitRecovery()
	tester.Finish(t.Context())
}

func (w *soakEnv) randomCluster() random.Cluster {
	program, err := os.ReadFile(harness.Program(w.T))
	if err != nil {
		w.T.Fatal(err)
	}
	c := random.Cluster{BackupDir: w.T.TempDir(), Program: program}
	for _, s := range w.Servers() {
		c.Servers = append(c.Servers, s.Name)
	}
	c.Dial = func(ctx context.Context, server string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", client.SocketPath(w.ByName(server).Dir))
	}
	return c
}
