package agent

import (
	"context"
	"sync"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// Server shutdown stops guests without changing their desired state, so the next daemon starts them
// again.
func TestShutDown(t *testing.T) {
	w := newTestCluster(t, "a")
	w.create(1, "a")
	w.waitRunning(0)
	h := w.hosts["a"]
	h.agent.machines.ShutDown(t.Context())
	if n := w.guests(); n != 0 {
		t.Fatalf("%d guests running", n)
	}
	st := w.until("detached", func(st *catalog.State) bool { return st.Volumes.Get("v").GetAttachment() == nil })
	if now := st.Machines.Get("m"); now.GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING || now.GetAssignment().GetMove() != nil || now.GetAssignment().GetServerId() != "a" {
		t.Errorf("unexpected machine record: %v", now)
	}
	h.stopDaemon()
	h.start()
	w.until("running again", func(*catalog.State) bool { return w.guests() == 1 })
}

// A voter that is shutting down first waits for another server to take over as voter, even though
// it has no machines to move. It then records an event about any remaining risk, such as a volume
// with no in-sync replica elsewhere.
func TestLeaveAppliesTheChecksOfADrain(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	setRole := func(id string, role argonv1.VoterRole) {
		t.Helper()
		if _, err := w.store.Servers.Update(t.Context(), id, func(s *argonv1.Server) error { s.VoterRole = role; return nil }); err != nil {
			t.Fatal(err)
		}
	}
	setRole("a", argonv1.VoterRole_VOTER_ROLE_VOTER)
	if err := w.store.Volumes.Create(t.Context(), &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "v", Name: "v"}, SizeBytes: gib, DesiredReplicas: 1, NextReplicaId: 2,
		Replicas: []*argonv1.Replica{{Id: 1, ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC}},
	}); err != nil {
		t.Fatal(err)
	}
	h := w.hosts["a"]
	if err := h.agent.View.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	left := make(chan struct{})
	go func() {
		defer close(left)
		h.agent.Leave(t.Context(), time.Hour)
	}()
	w.until("the server is leaving", func(st *catalog.State) bool { return st.Servers.Get("a").GetDrain().GetLeaving() })
	setRole("b", argonv1.VoterRole_VOTER_ROLE_VOTER)
	setRole("a", argonv1.VoterRole_VOTER_ROLE_CLIENT)
	<-left
	// If Leave had not waited for another server to become the voter, the event would mention the
	// loss of quorum first.
	if got, want := w.awaitEvent("server", "a", "unsafe-shutdown"), "the server is stopping although volume v has no in-sync replica on another active server"; got != want {
		t.Errorf("event message = %q, want %q", got, want)
	}
}

// A cluster shutdown stops a guest, even one that is migrating, and leaves its desired state and its
// server unchanged. The guest starts again when the shutdown is over.
func TestClusterShutdown(t *testing.T) {
	w := newTestCluster(t, "a", "b")
	w.create(2, "a", "b")
	before := w.waitRunning(0)
	set := func(s *argonv1.ClusterShutdown) {
		t.Helper()
		if _, err := w.store.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.Shutdown = s }); err != nil {
			t.Fatal(err)
		}
	}
	transferring := make(chan struct{})
	began := sync.OnceFunc(func() { close(transferring) })
	w.setTransfer(func(ctx context.Context, _ string) error {
		began()
		<-ctx.Done()
		return ctx.Err()
	})
	home := before.GetAssignment().GetServerId()
	w.migrate(map[string]string{"a": "b", "b": "a"}[home])
	<-transferring

	set(&argonv1.ClusterShutdown{Phase: record.ShutdownStopping})
	st := w.until("stopped", func(st *catalog.State) bool { return record.AtRest(st.Machines.Get("m")) })
	m := st.Machines.Get("m")
	if !record.ToRunHere(m) || m.GetAssignment().GetServerId() != home || m.GetStatus().GetReason() != workload.ShutdownReason {
		t.Errorf("unexpected machine record: %v", m)
	}
	if v := st.Volumes.Get("v"); v.GetAttachment() != nil || !v.GetClean() {
		t.Errorf("volume was not detached cleanly: %v", v)
	}
	set(nil)
	w.until("running again", func(st *catalog.State) bool { return record.Running(st.Machines.Get("m")) })
}
