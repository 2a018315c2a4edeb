package mirror

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// TestVerdict checks that only a failed checksum leads to a repair. Replicas that merely differ are left alone.
func TestVerdict(t *testing.T) {
	sum := func(state uint8, x byte) wire.Sum { return wire.Sum{State: state, Sum: [16]byte{x}} }
	const (
		fresh   = wire.SumNew
		same    = wire.SumSame
		differs = wire.SumDiffers
	)
	for _, tt := range []struct {
		name string
		sums map[uint32]wire.Sum
		want scrubVerdict
	}{
		{name: "no replicas", sums: nil, want: equal},
		{name: "first scrub", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 1)}, want: equal},
		{name: "unchanged", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(same, 1)}, want: equal},
		{name: "one replica corrupted", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(differs, 2)}, want: damaged},
		{name: "one replica corrupted before its first checksum", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(fresh, 2), 3: sum(same, 1)}, want: diverged},
		{name: "good replica without a recorded checksum", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(fresh, 1), 3: sum(differs, 3)}, want: damaged},
		{name: "no recorded checksums", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 2)}, want: diverged},
		{name: "majority is not evidence", sums: map[uint32]wire.Sum{1: sum(fresh, 1), 2: sum(fresh, 2), 3: sum(fresh, 1)}, want: diverged},
		{name: "replicas match their checksums but differ", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(same, 2)}, want: diverged},
		{name: "both replicas corrupted", sums: map[uint32]wire.Sum{1: sum(differs, 1), 2: sum(differs, 2)}, want: damaged},
		{name: "only replica corrupted", sums: map[uint32]wire.Sum{1: sum(differs, 1)}, want: damaged},
		{name: "only replica", sums: map[uint32]wire.Sum{1: sum(fresh, 1)}, want: equal},
		{name: "recorded checksum corrupted", sums: map[uint32]wire.Sum{1: sum(same, 1), 2: sum(differs, 1)}, want: damaged},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := verdict(tt.sums); got != tt.want {
				t.Errorf("verdict = %v, want %v", got, tt.want)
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

// A guest must not be able to raise an alarm, or to keep the primary busy with repairs.
func TestClientCannotWriteTheMarker(t *testing.T) {
	c := servingCore(t, testVolume(inSyncState))
	effects := c.Submit(0, &volume.Request{Op: volume.OpWrite, Len: volume.SectorSize, Data: c.marker[:]})
	if _, written := sent(effects, wire.Write); written || effects[0].Err == nil {
		t.Errorf("effects = %+v, want a refusal", effects)
	}
}
