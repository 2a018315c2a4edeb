package mirror

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// answerAll completes every message that the effects send, directly or as a consequence.
func answerAll(c *Core, now time.Duration, effects []Effect) {
	for _, e := range slices.Clone(effects) {
		if e.Send {
			answerAll(c, now, c.Reply(now, e.Peer, e.Session, e.ID, wire.Info{Incarnation: 2, Health: wire.Good}, nil))
		}
	}
}

// A resynced replica is proposed for the in-sync set only after the promises that it was not asked
// for have expired. It is asked for all later promises, so those do not delay it.
func TestJoinDuringPromise(t *testing.T) {
	const d = 3 * time.Second
	for name, promise := range map[string]func(*Core){
		"this attachment":    func(c *Core) { _, _ = c.BeginPromise(0, d) },
		"earlier attachment": func(c *Core) { c.PeerUp(0, 1, 2, wire.Info{Incarnation: 1, Health: wire.Good, Promised: d}) },
	} {
		t.Run(name, func(t *testing.T) {
			v := testVolume(inSyncState, argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC)
			v.SizeBytes = wire.Grain
			c := servingCore(t, v)
			checkAsked := func(now time.Duration) {
				t.Helper()
				if ask, err := c.BeginPromise(now, d); err != nil || len(ask) != 2 {
					t.Errorf("at %v, asked %v, %v; want both replicas", now, ask, err)
				}
			}
			promise(c)
			answerAll(c, 0, c.PeerUp(0, 2, 1, wire.Info{Incarnation: 1, Health: wire.Good}))
			checkAsked(time.Second)
			if answerAll(c, d-1, c.Tick(d-1)); c.inProposal(2) {
				t.Error("replica was proposed during a promise that it has not made")
			}
			if answerAll(c, d, c.Tick(d)); !c.inProposal(2) {
				t.Fatal("replica was not proposed after the promise expired")
			}
			c.SendProposal()
			c.PeerDown(d, 2, 1, false) // the proposal may still add the replica
			checkAsked(d)
		})
	}
}

// The controller may remove an out-of-sync replica while the primary proposes it for the in-sync set.
func TestRemovedReplicaIsNotProposedAgain(t *testing.T) {
	v := testVolume(inSyncState, behindState)
	v.SizeBytes = wire.Grain
	c := servingCore(t, v)
	if answerAll(c, 0, c.PeerUp(0, 2, 1, wire.Info{Incarnation: 1, Health: wire.Good})); !c.inProposal(2) {
		t.Fatal("the replica was not proposed")
	}
	v = proto.CloneOf(v)
	v.Replicas[1].State = argonv1.ReplicaState_REPLICA_STATE_REMOVING
	commitAll(t, c, v)
}

// commitAll applies the Core's proposals to v, and fails if they do not end.
func commitAll(t *testing.T, c *Core, v *catalogv1.Volume) {
	t.Helper()
	for range 10 {
		if c.proposed == nil {
			return
		}
		if err := Apply(v, c.SendProposal(), time.Unix(1, 0)); err != nil {
			t.Fatal(err)
		}
		answerAll(c, 0, c.Committed(0, proto.CloneOf(v)))
	}
	t.Fatalf("the Core still proposes %+v", *c.proposed)
}
