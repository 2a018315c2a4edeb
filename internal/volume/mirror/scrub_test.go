package mirror

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// TestVerdict checks that only a recorded checksum identifies the good copy, and that verdict never
// guesses.
func TestVerdict(t *testing.T) {
	sum := func(state uint8, x byte) wire.Sum { return wire.Sum{State: state, Sum: [16]byte{x}} }
	const (
		fresh   = wire.SumNew
		same    = wire.SumSame
		differs = wire.SumDiffers
	)
	for _, tt := range []struct {
		name      string
		sums      map[uint32]wire.Sum
		want      scrubVerdict
		good, bad []uint32
	}{
		{name: "no replicas", sums: nil, want: equal},
		{name: "first scrub", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 1)}, want: equal},
		{name: "unchanged", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(same, 1)}, want: equal},
		{name: "one replica corrupted", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(differs, 2)}, want: repairable, good: []uint32{1}, bad: []uint32{2}},
		{name: "one replica corrupted before its first checksum", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(fresh, 2), 3: sum(same, 1)}, want: repairable, good: []uint32{1, 3}, bad: []uint32{2}},
		{name: "good replica without a recorded checksum", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(fresh, 1), 3: sum(differs, 3)}, want: repairable, good: []uint32{1, 2}, bad: []uint32{3}},
		{name: "no recorded checksums", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 2)}, want: scrubUnresolved},
		{name: "majority is not evidence", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 2), 3: sum(fresh, 1)}, want: scrubUnresolved},
		{name: "replicas match their checksums but differ", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(same, 2)}, want: scrubUnresolved},
		{name: "both replicas corrupted", sums: map[uint32]wire.Sum{1: sum(differs, 1), 2: sum(differs, 2)}, want: scrubUnresolved},
		{name: "only replica corrupted", sums: map[uint32]wire.Sum{1: sum(differs, 1)}, want: scrubUnresolved},
		{name: "only replica", sums: map[uint32]wire.Sum{1: sum(fresh, 1)}, want: equal},
		{name: "recorded checksum corrupted", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(differs, 1)}, want: equal},
	} {
		t.Run(tt.name, func(t *testing.T) {
			good, bad, f := verdict(tt.sums)
			if f != tt.want || !slices.Equal(good, tt.good) || !slices.Equal(bad, tt.bad) {
				t.Errorf("verdict = %v, %v, %v, want %v, %v, %v", good, bad, f, tt.good, tt.bad, tt.want)
			}
		})
	}
}

// runScrub scrubs a 2 GiB volume whose replica has data in the given number of regions. It returns
// the compared ranges and the time spent waiting for the rate limit.
func runScrub(t *testing.T, regions int) (compared [][2]int64, took time.Duration) {
	t.Helper()
	v := testVolume(inSyncState)
	v.SizeBytes = 2 << 30
	c := servingCore(t, v)
	v = proto.CloneOf(v)
	v.Scrub = &argonv1.Scrub{Requested: 1}
	effects := c.RecordChanged(0, v)
	for {
		list, lists := sent(effects, wire.Changed)
		sums, sum := sent(effects, wire.Sums)
		switch _, ends := sent(effects, wire.Flush); {
		case ends:
			return compared, took
		case lists:
			for g := range min(regions, int(list.Len/c.cfg.Grain)) {
				setBit(list.Data, int64(g))
			}
			effects = c.Reply(took, 1, 1, list.ID, wire.Info{}, nil)
		case sum:
			compared = append(compared, [2]int64{sums.Off, sums.Off + sums.Len})
			copy(sums.Data, wire.AppendSums(nil, slices.Repeat([]wire.Sum{{State: wire.SumNew}}, int(sums.Len/c.cfg.Grain))))
			effects = c.Reply(took, 1, 1, sums.ID, wire.Info{}, nil)
		case took > time.Hour:
			t.Fatal("scrub made no progress")
		default:
			took += tick
			effects = c.Tick(took)
		}
	}
}

// TestScrubOfHolesIsNotPaced checks that holes are not rate-limited, because they need no reads.
// They are still compared, because a replica may have lost its data there.
func TestScrubOfHolesIsNotPaced(t *testing.T) {
	for _, regions := range []int{0, 100, 2048} {
		compared, took := runScrub(t, regions)
		at := int64(0)
		for _, r := range compared {
			if r[0] != at {
				t.Errorf("with data in %d regions: range starts at %d, want %d", regions, r[0], at)
			}
			at = r[1]
		}
		if at != 2<<30 {
			t.Errorf("with data in %d regions: scrub ended at %d", regions, at)
		}
		pace := time.Duration(regions) << 20 * time.Second / time.Duration(DefaultConfig().ScrubRate)
		if took < pace-time.Second || took > pace+time.Second {
			t.Errorf("with data in %d regions: scrub took %s, want about %s", regions, took, pace)
		}
	}
}

// TestRepairingIsThin checks that a repaired region uses no more space than the good copy, because
// zero pages are sent as holes. It also checks that the new history ID is committed before the repair.
func TestRepairingIsThin(t *testing.T) {
	v := testVolume(inSyncState, inSyncState)
	v.Scrub = &argonv1.Scrub{Requested: 1}
	v.Attachment = &argonv1.Attachment{ServerId: "a"}
	cfg := DefaultConfig()
	cfg.Epoch, cfg.Size, cfg.Clean = v.GetEpoch(), int64(v.GetSizeBytes()), true
	c := NewCore(cfg, v)
	c.Start(0)
	c.PeerUp(0, 1, 1, wire.Info{Incarnation: 1, Health: wire.Good})
	todo := slices.Clone(c.PeerUp(0, 2, 1, wire.Info{Incarnation: 1, Health: wire.Good}))
	todo = append(todo, c.RecordChanged(0, v)...)
	var repaired []wire.Verb
	for len(todo) > 0 {
		e := todo[0]
		todo = todo[1:]
		if e.Propose != nil && !slices.ContainsFunc(todo, func(e Effect) bool { return e.Send }) {
			v = proto.CloneOf(v)
			v.Generation++
			applyUpdates(v, *e.Propose, time.Time{})
			todo = append(todo, c.Committed(0, v)...)
		} else if e.Propose != nil { // The catalog is slower than the replicas.
			todo = append(todo, e)
		}
		if !e.Send {
			continue
		}
		switch e.Verb {
		case wire.Sums: // The second replica is corrupted.
			state := uint8(wire.SumSame)
			if e.Peer == 2 {
				state = wire.SumDiffers
			}
			copy(e.Data, wire.AppendSums(nil, slices.Repeat([]wire.Sum{{State: state, Sum: [16]byte{byte(e.Peer)}}}, len(e.Data)/wire.SumSize)))
		case wire.Write, wire.WriteThin:
			repaired = append(repaired, e.Verb)
			if v.GetHistoryId() == 0 {
				t.Error("a crash now would let the next backup inherit the corrupt data")
			}
		}
		todo = append(todo, slices.Clone(c.Reply(0, e.Peer, e.Session, e.ID, wire.Info{}, nil))...)
	}
	if !slices.Equal(repaired, []wire.Verb{wire.WriteThin}) {
		t.Errorf("repaired with %v, want WriteThin", repaired)
	}
}

func TestUnfinishedScrubRecordsRepair(t *testing.T) {
	v := testVolume(inSyncState)
	c := servingCore(t, v)
	v = proto.CloneOf(v)
	v.Generation = 7
	for _, e := range c.event(0, func() { c.repair(0, c.cfg.Grain, []uint32{1}, nil) }) {
		if e.Propose != nil {
			applyUpdates(v, *e.Propose, time.Time{})
		}
	}
	if v.GetHistoryId() == 0 {
		t.Error("the history ID is unchanged, so the next backup could inherit the corrupt data")
	}
}
