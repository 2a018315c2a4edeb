package history

import (
	"bytes"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

var noon = time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)

func TestPack(t *testing.T) {
	for f := float32(1e-6); f < 1e15; f *= 1.01 {
		if got := pack(f).unpack(); math.Abs(float64(got/f-1)) > 0.002 {
			t.Fatalf("%v is stored as %v", f, got)
		}
	}
	for f, want := range map[float64]float32{math.NaN(): 0, -1: 0, math.Inf(1): maxValue} {
		if got := pack(float32(f)).unpack(); got != want {
			t.Errorf("%v is stored as %v, want %v", f, got, want)
		}
	}
}

func TestRetentionAndAverages(t *testing.T) {
	s, now := &Store{}, noon
	for i := range int(2 * CoarseRange / FineStep) {
		now = now.Add(FineStep)
		s.Add(now, "m", &argonv1.Sample{UnixSeconds: now.Unix(), CpuCores: float32(1 + i%2*2)})
	}
	if fine := s.read(now, "m", rangeRequest(now, FineRange)); len(fine) != 180 {
		t.Errorf("got %d fine samples, want 180", len(fine))
	}
	coarse := s.read(now, "m", rangeRequest(now, CoarseRange))
	if len(coarse) != 144 || slices.ContainsFunc(coarse, func(s *argonv1.Sample) bool { return s.GetCpuCores() != 2 }) {
		t.Errorf("got %v, want 144 coarse samples of 2 cores", coarse)
	}
	latest := &peerv1.FetchSamplesRequest{LatestOnly: true}
	if got := s.read(now, "m", latest); len(got) != 1 || got[0].GetUnixSeconds() != now.Unix() {
		t.Errorf("latest sample = %v", got)
	}
	if got := s.read(now.Add(2*staleAfter), "m", latest); got != nil {
		t.Errorf("got stale sample %v", got)
	}
	if got := s.read(now.Add(CoarseRange), "m", &peerv1.FetchSamplesRequest{}); got != nil {
		t.Errorf("got expired samples %v", got)
	}
}

func TestAddReplacesWrongTimestamps(t *testing.T) {
	for _, unix := range []int64{math.MinInt64, 0, noon.Add(-10 * time.Minute).Unix(), math.MaxInt64} {
		s := &Store{}
		s.Add(noon, "m", &argonv1.Sample{UnixSeconds: unix})
		if got := s.read(noon, "m", rangeRequest(noon, FineRange)); len(got) != 1 || got[0].GetUnixSeconds() != noon.Unix() {
			t.Errorf("timestamp %d is stored as %v", unix, got)
		}
	}
}

func TestFetchPages(t *testing.T) {
	r, want, got := &Recorder{ServerID: "a"}, 2*pageSize+1, 0
	for i := range want {
		r.Store.Add(time.Now(), strconv.Itoa(i), nil)
	}
	if err := r.fetch(t.Context(), "a", &peerv1.FetchSamplesRequest{}, func(*peerv1.Series) { got++ }); err != nil || got != want {
		t.Errorf("got %d series and error %v, want %d series", got, err, want)
	}
}

func TestTruncatedFileIsRejected(t *testing.T) {
	s, path := &Store{}, filepath.Join(t.TempDir(), "history")
	s.Add(noon, "m", nil)
	if err := s.save(path); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for n := range data {
		if _, err := decode(bytes.NewReader(data[:n])); err == nil {
			t.Errorf("accepted the first %d of %d bytes", n, len(data))
		}
	}
}

func TestCounterReset(t *testing.T) {
	before := reading{noon, map[string]Counters{"m": {DiskReadBytes: 1000}}}
	after := reading{noon.Add(FineStep), map[string]Counters{"m": {DiskReadBytes: 10, SentBytes: 200}, "new": {}}}
	want := &argonv1.Sample{UnixSeconds: after.at.Unix(), NetworkSentBytesPerSecond: 10}
	if got := after.samplesSince(before); len(got) != 1 || !proto.Equal(got[0].GetSamples()[0], want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// BenchmarkStep measures a collector's cost of storing one step of 5,000 servers with ten workloads
// each, without the RPCs.
func BenchmarkStep(b *testing.B) {
	s, now := &Store{}, noon
	for b.Loop() {
		now = now.Add(FineStep)
		for i := range 55_000 {
			s.Add(now, strconv.Itoa(i), &argonv1.Sample{CpuCores: 1})
		}
	}
}
