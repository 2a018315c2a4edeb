package mirror

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// rollingBack returns a record that has only the given snapshot, and requests a rollback to it.
func rollingBack(v *catalogv1.Volume, snapshot uint32) *catalogv1.Volume {
	v = proto.CloneOf(v)
	v.Snapshots = []*argonv1.Snapshot{{
		Id: snapshot, State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, Generation: uint64(snapshot), ReplicaIds: []uint32{1},
	}}
	v.RollbackTo = snapshot
	return v
}

// rollBackUntil starts a rollback to snapshot 1, and returns the unanswered request that has the given verb.
func rollBackUntil(t *testing.T, c *Core, v *catalogv1.Volume, verb wire.Verb) []Effect {
	t.Helper()
	effects := storeRosters(c, c.RecordChanged(0, rollingBack(v, 1)))
	for _, step := range []wire.Verb{wire.Changed, wire.Revert, wire.Flush} {
		e, ok := sent(effects, step)
		if !ok {
			t.Fatalf("the Core did not send %v", step)
		}
		if step == verb {
			return []Effect{e}
		}
		if step == wire.Changed {
			e.Data[0] = 1
		}
		effects = c.Reply(0, e.Peer, e.Session, e.ID, wire.Info{Incarnation: 1, Health: wire.Good}, nil)
	}
	return nil
}

// The controller cancels a rollback whose snapshot is lost, at any step.
func TestCanceledRollback(t *testing.T) {
	for step, verb := range map[string]wire.Verb{"list": wire.Changed, "revert": wire.Revert, "flush": wire.Flush} {
		t.Run(step+"/releases requests", func(t *testing.T) {
			v := testVolume(inSyncState)
			c := servingCore(t, v)
			pending := rollBackUntil(t, c, v, verb)
			c.Submit(0, &volume.Request{Op: volume.OpRead, Len: 4096, Data: make([]byte, 4096)})
			storeRosters(c, c.RecordChanged(0, v))
			answerAll(c, 0, pending)
			if commitAll(t, c, proto.CloneOf(v)); len(c.blocked) > 0 {
				t.Error("a request still waits for the rollback")
			}
		})
		t.Run(step+"/leaves nothing to the next", func(t *testing.T) {
			v := testVolume(inSyncState)
			c := servingCore(t, v)
			e, next := rollBackUntil(t, c, v, verb)[0], rollingBack(v, 2)
			storeRosters(c, c.RecordChanged(0, next))
			effects := slices.Clone(c.Reply(0, e.Peer, e.Session, e.ID, wire.Info{Incarnation: 1, Health: wire.Good}, nil))
			if c.proposed != nil {
				if err := Apply(next, c.SendProposal(), time.Unix(1, 0)); err != nil {
					t.Fatal(err)
				}
				effects = c.Committed(0, next)
			}
			if list, ok := sent(effects, wire.Changed); !ok || list.Generation != 2 {
				t.Errorf("the Core did not list the changes since snapshot 2: %+v", effects)
			}
		})
	}
}

func TestRollbackToMissingSnapshotDoesNotSucceed(t *testing.T) {
	v := testVolume(inSyncState)
	c := servingCore(t, v)
	e := rollBackUntil(t, c, v, wire.Revert)[0]
	answerAll(c, 0, c.Reply(0, e.Peer, e.Session, e.ID, wire.Info{}, volume.ErrNoSnapshot))
	if c.proposed != nil {
		t.Errorf("the Core proposed %+v", c.proposed)
	}
}
