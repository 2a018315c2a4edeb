package mirror

import (
	"bufio"
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// A list of changes can cover hundreds of GiB, which must not be read into memory.
func TestDamagedListIsNotSalvaged(t *testing.T) {
	c := servingCore(t, testVolume(inSyncState, behindState))
	info := wire.Info{Incarnation: 1, Health: wire.Failed, Emptied: true}
	begun, _ := sent(c.PeerUp(0, 2, 1, info), wire.BeginSync)
	listed, ok := sent(c.Reply(0, 2, 1, begun.ID, info, nil), wire.Changed)
	if !ok {
		t.Fatal("the resync has not asked for the changes")
	}
	if e, ok := sent(c.Reply(0, 1, 1, listed.ID, wire.Info{}, volume.ErrDamaged), wire.Salvage); ok {
		t.Errorf("the primary salvages %d bytes", e.Len)
	}
}

// The caller reuses a message's buffer once the message is done, possibly for another volume.
func TestEarlyResponseDoesNotReleaseTheBuffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, theirs := net.Pipe()
		l := wrapConn(ours, 1)
		l.start()
		defer l.close(false)
		data, done := make([]byte, 1<<20), make(chan error, 1)
		l.Send(&Message{
			Message: wire.Message{Verb: wire.Write, Len: int64(len(data)), Data: data},
			Done: func(_ wire.Info, err error) {
				copy(data, bytes.Repeat([]byte("secret"), len(data)))
				done <- err
			},
		}, false)
		head := make([]byte, wire.HeaderSize)
		h, err := wire.ReadHeader(theirs, head)
		if err != nil {
			t.Fatal(err)
		}
		wire.Header{Verb: h.Verb, ID: h.ID}.Put(head)
		if _, err := theirs.Write(head); err != nil {
			t.Fatal(err)
		}
		err = <-done
		if rest, _ := io.ReadAll(theirs); err == nil || bytes.Contains(rest, []byte("secret")) {
			t.Errorf("the write ended with %v, and the replica then read %d bytes", err, len(rest))
		}
	})
}

func TestLargeResponseWithoutDataIsRefused(t *testing.T) {
	l := &replicaConn{in: bufio.NewReader(bytes.NewReader(nil))}
	_, _, err := l.payload(wire.Header{Verb: wire.Read, Payload: volume.MaxRequest}, ping())
	if !errors.Is(err, wire.ErrFrame) {
		t.Errorf("got %v, want %v", err, wire.ErrFrame)
	}
}

// FuzzHostileReplica checks that a replica on a confined server cannot crash the primary (invariant A3).
func FuzzHostileReplica(f *testing.F) {
	for seed := range uint64(300) {
		f.Add(seed)
	}
	f.Fuzz(func(_ *testing.T, seed uint64) {
		w := newHostileWorld(rand.New(rand.NewPCG(seed, 1)))
		for step := 0; step < 1500 && !w.core.Ended(); step++ {
			w.step()
			w.core.Status()
		}
	})
}

const hostileID = 1

// hostileWorld performs the effects of a Core in random order. One replica answers with random statuses, data and delays.
type hostileWorld struct {
	rng      *rand.Rand
	core     *Core
	record   *catalogv1.Volume
	now      time.Duration
	effects  []Effect
	sessions uint64
	// The hostile replica lies with a probability of 1/honesty, and delays its answers to slowVerb.
	honesty  int
	slowVerb wire.Verb
}

func oneOf[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

func newHostileWorld(rng *rand.Rand) *hostileWorld {
	v := testVolume(inSyncState, oneOf(rng, inSyncState, behindState))
	v.SizeBytes = uint64(1+rng.IntN(40)) * volume.SectorSize
	v.Meta.Revision, v.NextSnapshotId, v.Generation = 1, 1, 5
	v.Attachment = &argonv1.Attachment{ServerId: "p"}
	cfg := DefaultConfig()
	cfg.Epoch, cfg.Size, cfg.Generation, cfg.ServerID = v.GetEpoch(), int64(v.GetSizeBytes()), v.GetGeneration(), "p"
	cfg.Clean, cfg.Grain, cfg.RollEvery = oneOf(rng, false, true), 1024, 3*time.Second
	w := &hostileWorld{rng: rng, core: NewCore(cfg, v), record: v, honesty: 1 + rng.IntN(12), slowVerb: wire.Verb(rng.IntN(20))}
	w.effects = slices.Clone(w.core.Start(0)) // The Core reuses the slice.
	return w
}

func (w *hostileWorld) step() {
	var more []Effect
	switch n := w.rng.IntN(100); {
	case n < 8:
		w.now += 50 * time.Millisecond
		more = w.core.Tick(w.now)
	case n < 11:
		more = w.core.Submit(w.now, &volume.Request{
			Op:  oneOf(w.rng, volume.OpRead, volume.OpWrite, volume.OpFlush),
			Off: w.rng.Int64N(w.core.cfg.Size/volume.SectorSize) * volume.SectorSize,
			Len: volume.SectorSize, Data: make([]byte, volume.SectorSize),
		})
	case n < 13:
		more = w.core.RecordChanged(w.now, w.change(w.request))
	case len(w.effects) > 0:
		i := w.rng.IntN(len(w.effects))
		e := w.effects[i]
		if e.Send && e.Peer == hostileID && e.Verb == w.slowVerb && w.rng.IntN(100) > 0 {
			return
		}
		w.effects = slices.Delete(w.effects, i, i+1)
		more = w.perform(e)
	}
	w.effects = append(w.effects, more...)
}

func (w *hostileWorld) change(alter func(*catalogv1.Volume)) *catalogv1.Volume {
	w.record = proto.CloneOf(w.record)
	alter(w.record)
	w.record.Meta.Revision++
	return w.record
}

// request makes a change that a user or the controller could make.
func (w *hostileWorld) request(v *catalogv1.Volume) {
	hasIdleSnapshot := len(v.GetSnapshots()) > 0 && v.GetRollbackTo() == 0
	switch n := w.rng.IntN(6); {
	case n == 0:
		v.Scrub = &argonv1.Scrub{Requested: v.GetScrub().GetFinished() + 1, Finished: v.GetScrub().GetFinished()}
	case n == 1 && len(v.GetReplicas()) < 5:
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(len(v.GetReplicas()) + 1), ServerId: "n", State: behindState})
	case n == 2:
		v.Snapshots = append(v.Snapshots, &argonv1.Snapshot{Id: v.GetNextSnapshotId(), State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING})
		v.NextSnapshotId++
	case n == 3 && hasIdleSnapshot:
		v.RollbackTo = v.GetSnapshots()[0].GetId()
	case n == 4 && hasIdleSnapshot:
		v.Snapshots = v.Snapshots[1:]
	case n == 5:
		v.DesiredSizeBytes = max(v.GetDesiredSizeBytes(), v.GetSizeBytes()) + volume.SectorSize*w.rng.Uint64N(10)
	}
}

func (w *hostileWorld) perform(e Effect) []Effect {
	switch p := w.core.peer(e.Peer); {
	case e.Dial:
		w.sessions++
		return w.core.PeerUp(w.now, e.Peer, w.sessions, wire.Info{Incarnation: 1, Health: wire.Good})
	case e.Propose != nil:
		proposal := w.core.SendProposal()
		return w.core.Committed(w.now, w.change(func(v *catalogv1.Volume) { _ = Apply(v, proposal, time.Unix(1, 0)) }))
	case p == nil || p.session != e.Session:
	case e.Hangup:
		return append(w.core.PeerDown(w.now, e.Peer, e.Session, false), Effect{Dial: true, Peer: e.Peer})
	case e.Send:
		info := wire.Info{Incarnation: 1, Health: wire.Syncing, Emptied: oneOf(w.rng, false, true)}
		return w.core.Reply(w.now, e.Peer, e.Session, e.ID, info, w.answer(e))
	}
	return nil
}

// answer fills the buffer of a message, and returns the status of the reply.
func (w *hostileWorld) answer(e Effect) error {
	if e.Verb == wire.Sums || e.Verb == wire.Changed {
		for i := range e.Data {
			e.Data[i] = 1
		}
	}
	if e.Peer != hostileID || w.rng.IntN(w.honesty) > 0 {
		return nil
	}
	if e.Verb.Reads() && oneOf(w.rng, false, true) {
		w.core.marker.Fill(e.Data)
	}
	return oneOf(w.rng, nil, nil, nil, volume.ErrDamaged, volume.ErrNoSnapshot, volume.ErrNoSpace)
}
