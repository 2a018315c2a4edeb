package apiview

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestActivity(t *testing.T) {
	now := time.Now()
	st := resourcetest.NewState("a", "b")
	v := &catalogv1.Volume{
		Meta: &argonv1.Meta{Id: "V", Name: "db"}, SizeBytes: 10 << 30, DesiredSizeBytes: 20 << 30, RollbackTo: 1,
		Scrub:     &argonv1.Scrub{Requested: 1},
		Snapshots: []*argonv1.Snapshot{{Id: 1, Name: "monday", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY}, {Id: 2, Name: "tuesday", State: argonv1.SnapshotState_SNAPSHOT_STATE_CREATING}},
		Replicas:  []*argonv1.Replica{{Id: 1, ServerId: "a", Based: true}, {Id: 2, ServerId: "c", Based: true}},
		Base:      &argonv1.Base{ImageId: "I", Flattening: true},
	}
	st.Images.Put("I", &catalogv1.Image{Meta: &argonv1.Meta{Name: "debian"}})
	st.Usage.Put("a", &argonv1.Usage{Replicas: []*argonv1.ReplicaUsage{{VolumeId: "V", ReplicaId: 1, FlattenedBytes: 3 << 30}}})
	st.VolumeStatus.Put("V", &argonv1.PrimaryStatus{
		Updated:       timestamppb.New(now),
		ScrubbedBytes: 5 << 30, RollbackDoneBytes: 1, RollbackTotalBytes: 3,
		Resyncs: []*argonv1.ResyncProgress{{ReplicaId: 2, DoneBytes: 1 << 30, TotalBytes: 4 << 30, Started: timestamppb.New(now.Add(-30 * time.Second)), Snapshot: "monday"}},
	})
	want := []string{
		"copying to server c: snapshot monday, 1.0 GiB of 4.0 GiB (25 %), about 1m30s left",
		"rolling back to snapshot monday: 1 B of 3 B (33 %)",
		"growing to 20 GiB",
		"scrub: 5.0 GiB of 10 GiB (50 %)",
		"snapshot tuesday: being taken",
		"flattening: server a is copying data from image debian, 3.0 GiB of 10 GiB (30 %)",
		"flattening: server c is copying data from image debian, waiting for its server to return",
	}
	if got := activity(st, v); !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	v.DamagedRanges = []*argonv1.DamagedRange{{End: 4096}}
	if err := schema.Failure(Volume(st, v)); err != nil {
		t.Errorf("damage in the clone's own data has failed its flattening: %v", err)
	}
	st.Usage.Get("a").GetReplicas()[0].BaseDamaged = true
	if got := strings.Join(activity(st, v), "\n"); !strings.Contains(got, "flattening stops at damaged data: bytes 0-4095") {
		t.Errorf("the activity does not explain the wait:\n%s", got)
	}
	if schema.Failure(Volume(st, v)) == nil {
		t.Error("a volume whose flattening has stopped has not failed")
	}
	st.Images.Get("I").SizeBytes = 4 << 30
	v.Replicas[0].State = creating
	for _, c := range []struct {
		copied, checked uint64
		want            string
	}{
		{0, 0, "image debian is being copied to a: starting"},
		{1 << 30, 0, "image debian is being copied to a: 1.0 GiB of 4.0 GiB (25 %)"},
		{4 << 30, 3 << 30, "image debian is being verified on a: 3.0 GiB of 4.0 GiB (75 %)"},
	} {
		st.Images.Get("I").Copies = []*argonv1.ImageCopy{{ServerId: "a", CopiedBytes: c.copied, CheckedBytes: c.checked}}
		if got := activity(st, v); got[0] != c.want {
			t.Errorf("got %q, want %q", got[0], c.want)
		}
	}
	v.Snapshots[0].SizeBytes = 8 << 30
	st.VolumeStatus.Get("V").ScrubbedSnapshot = "monday"
	if got, want := activity(st, v), "scrub: snapshot monday, 5.0 GiB of 8.0 GiB (62 %)"; !slices.Contains(got, want) {
		t.Errorf("got\n%s\nwithout %s", strings.Join(got, "\n"), want)
	}
	for d, want := range map[time.Duration]string{900 * time.Millisecond: "1s", 61 * time.Second: "1m1s", 59*time.Minute + 59*time.Second: "59m59s", 25 * time.Hour: "25h0m"} {
		if got := formatDuration(d); got != want {
			t.Errorf("%v formatted as %s, want %s", d, got, want)
		}
	}
}
