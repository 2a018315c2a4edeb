package image

import (
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Fetch progress is recorded at most once per interval.
func TestFetchIsReported(t *testing.T) {
	w := agenttest.NewCatalog(t)
	if err := w.Store.Images.Create(t.Context(), &catalogv1.Image{
		Meta: &argonv1.Meta{Id: "i", Name: "i"}, SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "b"}, {ServerId: "a"}},
	}); err != nil {
		t.Fatal(err)
	}
	now := noon
	env := w.Env("a")
	env.Now = func() time.Time { return now }
	a := New(env, nil)
	report := a.reportFetch(t.Context(), "i")
	for _, step := range []struct {
		after                        time.Duration
		copied, checked              int64
		recorded, checkedAsIsWritten uint64
	}{
		{time.Second, 1, 0, 0, 0},
		{reconcile.ProgressInterval, 2, 0, 2, 0},
		{time.Second, 3, 0, 2, 0},
		{reconcile.ProgressInterval, 4, 3, 4, 3},
	} {
		now = now.Add(step.after)
		report(step.copied, step.checked)
		i, err := w.Store.Images.Get(t.Context(), "i")
		if err != nil {
			t.Fatal(err)
		}
		if c := copyOn(i, "a"); c.GetCopiedBytes() != step.recorded || c.GetCheckedBytes() != step.checkedAsIsWritten {
			t.Errorf("after %d bytes copied and %d checked, the record has %v", step.copied, step.checked, c)
		}
	}
	if err := a.setReady(t.Context(), "i", true); err != nil {
		t.Fatal(err)
	}
	if i, err := w.Store.Images.Get(t.Context(), "i"); err != nil || copyOn(i, "a").GetCopiedBytes() != 0 || copyOn(i, "b").GetReady() {
		t.Errorf("final record = %v, %v", i, err)
	}
}

func TestNextForImage(t *testing.T) {
	image := func(copies ...*argonv1.ImageCopy) *catalogv1.Image { return &catalogv1.Image{Copies: copies} }
	asked, ready := &argonv1.ImageCopy{ServerId: "a"}, &argonv1.ImageCopy{ServerId: "a", Ready: true}
	ready2 := &argonv1.ImageCopy{ServerId: "b", Ready: true}
	none, read, run := imageUse{}, imageUse{read: true}, imageUse{run: true}
	tests := []struct {
		name         string
		image        *catalogv1.Image
		here, source bool
		use          imageUse
		want         imageStep
	}{
		{"not requested", image(), false, true, none, noImageStep},
		{"recently used", image(ready2), true, true, imageUse{recent: true}, noImageStep},
		{"asked", image(asked), false, true, none, fetch},
		{"requested, no source", image(asked), false, false, none, noImageStep},
		{"fetched", image(asked), true, true, none, confirm},
		{"ready", image(ready), true, false, none, noImageStep},
		{"ready in the record but missing", image(ready), false, true, none, recheck},
		{"no longer requested", image(), true, true, none, deleteImage},
		{"no longer requested, read by a replica", image(), true, true, read, keepImage},
		{"needed by an instance", image(ready2), false, true, run, fetchToRun},
		{"needed by an instance, no source", image(), false, false, run, noImageStep},
		{"needed by an instance and requested", image(asked), false, true, run, fetch},
		{"fetched for an instance", image(ready2), true, true, run, noImageStep},
		{"fetched for an instance, record deleted", nil, true, false, run, noImageStep},
		{"no longer requested, last copy", image(), true, false, none, keepImage},
		{"record deleted", nil, true, false, none, deleteImage},
		{"record deleted, read by a replica", nil, true, false, read, noImageStep},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := nextForImage(tt.image, "a", tt.here, tt.source, tt.use); got != tt.want {
				t.Errorf("nextForImage() = %v, want %v", got, tt.want)
			}
		})
	}
}

func TestImageOutlivesLostRecord(t *testing.T) {
	rc, st, id := New(reconcile.Env{}, nil), catalog.NewState(), catalog.NewID()
	rc.images[id] = true
	expect := func(when string, want imageStep) {
		t.Helper()
		if got := nextForImage(nil, "a", true, false, imageUse{recordLost: rc.observeRecord(st, id)}); got != want {
			t.Errorf("%s: got %v, want %v", when, got, want)
		}
	}
	expect("without a recovery", deleteImage)
	st.Cluster = &argonv1.Cluster{Recovered: timestamppb.New(time.Now().Add(time.Hour))}
	expect("after a recovery", noImageStep)
	st.Images.Put(id, &catalogv1.Image{Meta: &argonv1.Meta{Id: id}})
	rc.observeRecord(st, id)
	st.Images.Delete(id)
	expect("after the record was deleted", deleteImage)
}
