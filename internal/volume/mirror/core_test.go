package mirror

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// servingCore returns a Core that serves v with all in-sync replicas connected.
func servingCore(t *testing.T, v *catalogv1.Volume) *Core {
	t.Helper()
	v.Attachment = &argonv1.Attachment{ServerId: "a"}
	cfg := DefaultConfig()
	cfg.Epoch, cfg.Size, cfg.Clean = v.GetEpoch(), int64(v.GetSizeBytes()), true
	c := NewCore(cfg, v)
	c.Start(0)
	for _, m := range inSyncMembers(v) {
		storeRosters(c, c.PeerUp(0, m.ID, 1, wire.Info{Incarnation: 1, Health: wire.Good}))
	}
	if !c.Serving() {
		t.Fatal("core is not serving")
	}
	return c
}

// storeRosters answers the requests to store a roster, and returns all other effects.
func storeRosters(c *Core, effects []Effect) (rest []Effect) {
	for _, e := range slices.Clone(effects) {
		if _, ok := e.Roster(); ok {
			rest = append(rest, storeRosters(c, c.Reply(0, e.Peer, e.Session, e.ID, wire.Info{}, nil))...)
		} else {
			rest = append(rest, e)
		}
	}
	return rest
}

// sent returns the first effect that sends the given verb.
func sent(effects []Effect, verb wire.Verb) (Effect, bool) {
	for _, e := range effects {
		if e.Send && e.Verb == verb {
			return e, true
		}
	}
	return Effect{}, false
}

// A resize waits for outstanding checksum requests. A replica that grew first would have to reject
// the request for the old last region, and would count as failed.
func TestGrowthWaitsForChecksums(t *testing.T) {
	v := testVolume(inSyncState)
	v.SizeBytes = 512
	c := servingCore(t, v)
	v = proto.CloneOf(v)
	v.Scrub = &argonv1.Scrub{Requested: 1}
	listed, _ := sent(c.RecordChanged(0, v), wire.Changed)
	asked, ok := sent(c.Reply(0, 1, 1, listed.ID, wire.Info{}, nil), wire.Sums)
	if !ok {
		t.Fatal("scrub did not start")
	}
	v = proto.CloneOf(v)
	v.DesiredSizeBytes = 1 << 20
	if _, early := sent(c.RecordChanged(0, v), wire.Resize); early {
		t.Error("resize was sent while a checksum request was outstanding")
	}
	if _, ok := sent(c.Reply(0, 1, 1, asked.ID, wire.Info{}, nil), wire.Resize); !ok {
		t.Error("resize was not sent after the checksum response")
	}
}

// A resize on a full disk blocks nothing. The volume keeps serving and grows when space is
// available.
func TestGrowthOnFullDisk(t *testing.T) {
	v := testVolume(inSyncState)
	c := servingCore(t, v)
	v = proto.CloneOf(v)
	v.DesiredSizeBytes = 2 << 20
	asked, _ := sent(c.RecordChanged(0, v), wire.Resize)
	reported := ""
	for _, e := range c.Reply(0, 1, 1, asked.ID, wire.Info{}, volume.ErrNoSpace) {
		if e.Note != nil {
			reported = e.Note.Reason
		}
	}
	if got := c.Status().GetCondition(); got != argonv1.VolumeCondition_VOLUME_CONDITION_SERVING || reported != "growth-delayed" {
		t.Errorf("got condition %s and event %q, want serving and growth-delayed", got, reported)
	}
	if _, ok := sent(c.Tick(c.cfg.RetryAfter), wire.Resize); !ok {
		t.Error("resize was not retried")
	}
}

// An earlier primary, which may be hostile, has chosen the offset at which a resync resumes.
func TestResyncResumesAtAListBoundary(t *testing.T) {
	v := testVolume(inSyncState, behindState)
	v.Replicas[1].EqualBefore, v.Replicas[1].CopiedTo, v.Replicas[1].CopiedBase = 2, 512, 3
	c := servingCore(t, v)
	info := wire.Info{Incarnation: 1, Health: wire.Failed}
	begun, _ := sent(c.PeerUp(0, 2, 1, info), wire.BeginSync)
	listed, _ := sent(c.Reply(0, 2, 1, begun.ID, info, nil), wire.Changed)
	if listed.Len != c.cfg.Size {
		t.Errorf("the first list covers %d bytes, want %d", listed.Len, c.cfg.Size)
	}
}

// A resync does not start until the previous attempt's outcome is in the volume's record. Otherwise
// the resync could use an outdated base generation, which is the generation from which changes are
// copied. An outdated value matters if the resync erases the replica. The next primary detects the
// erasure only if its own base generation is no later than the one that this resync used.
func TestResyncWaitsForPreviousOutcome(t *testing.T) {
	v := testVolume(inSyncState, behindState)
	v.Replicas[1].EqualBefore = 2
	c := servingCore(t, v)
	c.facts = []fact{{copied: 2, to: 8 << 20, base: 3}}
	effects := c.PeerUp(0, 2, 1, wire.Info{Incarnation: 1, Health: wire.Failed})
	if _, early := sent(effects, wire.BeginSync); early {
		t.Error("resync started from an outdated record")
	}
	var p *Proposal
	for _, e := range effects {
		if e.Propose != nil {
			p = e.Propose
		}
	}
	if p == nil {
		t.Fatal("nothing was proposed")
	}
	v = proto.CloneOf(v)
	if err := Apply(v, *p, time.Unix(1, 0)); err != nil {
		t.Fatal(err)
	}
	if e, ok := sent(c.Committed(0, v), wire.BeginSync); !ok || e.Base != 3 {
		t.Errorf("resync started: %v, with base %d, want 3", ok, e.Base)
	}
}

// A failing resync is retried every second, but the failure is reported to the operator only once.
func TestResyncFailureIsReportedOnce(t *testing.T) {
	c := servingCore(t, testVolume(inSyncState, behindState))
	effects := c.PeerUp(0, 2, 1, wire.Info{Incarnation: 1, Health: wire.Failed})
	reported := 0
	for now := time.Duration(0); now < 10*c.cfg.RetryAfter; now += c.cfg.RetryAfter {
		begin, ok := sent(effects, wire.BeginSync)
		if !ok {
			t.Fatalf("no resync started after %s", now)
		}
		for _, e := range c.Reply(now, 2, 1, begin.ID, wire.Info{}, errors.New("no")) {
			if e.Note != nil && e.Note.Reason == "resync-failed" {
				reported++
			}
		}
		effects = c.Tick(now + c.cfg.RetryAfter)
	}
	if reported != 1 {
		t.Errorf("failure reported %d times, want 1", reported)
	}
}

// A buffer that a hung disk may still access is not reused.
func TestHungDiskRetainsBuffers(t *testing.T) {
	v := testVolume(inSyncState, inSyncState)
	c := servingCore(t, v)
	const n = 512
	given := make([]byte, n)
	read := &volume.Request{Op: volume.OpRead, Len: n, Data: given}
	write := &volume.Request{Op: volume.OpWrite, Off: n, Len: n, Data: make([]byte, n)}
	if e, ok := sent(c.Submit(0, read), wire.Read); !ok || e.Peer != 1 {
		t.Fatalf("read was sent to replica %d, want 1", e.Peer)
	}
	c.Submit(0, write)
	again, ok := sent(c.PeerDown(0, 1, 1, true), wire.Read)
	if !ok || again.Peer != 2 || &again.Data[0] == &given[0] {
		t.Fatalf("read was retried on replica %d, with the same buffer: %t", again.Peer, ok && &again.Data[0] == &given[0])
	}
	again.Data[0] = 7
	c.Reply(0, 2, 1, again.ID, wire.Info{}, nil)
	if !read.Retained || read.Data[0] != 7 {
		t.Errorf("read returned %d, retained: %t", read.Data[0], read.Retained)
	}
	if !write.Retained {
		t.Error("the write's buffer is not marked as retained")
	}
}

func TestLateReplicaIsNotCalledRestarted(t *testing.T) {
	v, cfg := testVolume(inSyncState, inSyncState), DefaultConfig()
	v.Attachment = &argonv1.Attachment{ServerId: "a"}
	cfg.Epoch, cfg.Size, cfg.Clean = v.GetEpoch(), int64(v.GetSizeBytes()), true
	c, info := NewCore(cfg, v), wire.Info{Incarnation: 1, Health: wire.Good}
	c.Start(0)
	c.PeerUp(0, 1, 1, info)
	c.Tick(cfg.Timeout)
	c.PeerUp(cfg.Timeout, 2, 1, info)
	if got := c.peer(2).reason; !strings.Contains(got, "did not respond") {
		t.Errorf("the late replica leaves because it %s", got)
	}
}
