package image

import (
	"testing"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/agenttest"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
)

// How far the fetching of an image is is written down now and then.
func TestFetchIsReported(t *testing.T) {
	w := agenttest.NewCatalog(t)
	if err := w.Store.Images.Create(t.Context(), &argonv1.Image{
		Meta: &argonv1.Meta{Id: "i", Name: "i"}, SizeBytes: gib, Copies: []*argonv1.ImageCopy{{ServerId: "b"}, {ServerId: "a"}},
	}); err != nil {
		t.Fatal(err)
	}
	now := noon
	env := w.Env("a")
	env.Now = func() time.Time { return now }
	a := New(env, nil)
	tell := a.reportFetch(t.Context(), "i")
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
		tell(step.copied, step.checked)
		i, err := w.Store.Images.Get(t.Context(), "i")
		if err != nil {
			t.Fatal(err)
		}
		if c := copyOn(i, "a"); c.GetCopiedBytes() != step.recorded || c.GetCheckedBytes() != step.checkedAsIsWritten {
			t.Errorf("after %d and %d bytes the record has %v", step.copied, step.checked, c)
		}
	}
	if err := a.setReady(t.Context(), "i", true); err != nil {
		t.Fatal(err)
	}
	if i, err := w.Store.Images.Get(t.Context(), "i"); err != nil || copyOn(i, "a").GetCopiedBytes() != 0 || copyOn(i, "b").GetReady() {
		t.Errorf("in the end %v, %v", i, err)
	}
}

func TestNextForImage(t *testing.T) {
	image := func(copies ...*argonv1.ImageCopy) *argonv1.Image { return &argonv1.Image{Copies: copies} }
	asked, ready := &argonv1.ImageCopy{ServerId: "a"}, &argonv1.ImageCopy{ServerId: "a", Ready: true}
	ready2 := &argonv1.ImageCopy{ServerId: "b", Ready: true}
	none, read, run := imageUse{}, imageUse{read: true}, imageUse{run: true}
	tests := []struct {
		name         string
		image        *argonv1.Image
		here, source bool
		use          imageUse
		want         imageStep
	}{
		{"not asked", image(), false, true, none, asIs},
		{"asked", image(asked), false, true, none, fetch},
		{"asked, nobody has it", image(asked), false, false, none, asIs},
		{"fetched", image(asked), true, true, none, confirm},
		{"ready", image(ready), true, false, none, asIs},
		{"ready says the record only", image(ready), false, true, none, recheck},
		{"not asked any more", image(), true, true, none, deleteImage},
		{"not asked any more, a replica reads from it", image(), true, true, read, keepImage},
		{"a program here runs it", image(ready2), false, true, run, fetchToRun},
		{"a program here runs it, nobody has it", image(), false, false, run, asIs},
		{"a program here runs the copy that others may read", image(asked), false, true, run, fetch},
		{"fetched to run it", image(ready2), true, true, run, asIs},
		{"fetched to run it, and its record is gone", nil, true, false, run, asIs},
		{"its record is gone", nil, true, false, none, deleteImage},
		{"its record is gone, a replica reads from it", nil, true, false, read, asIs},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			if got := nextForImage(tt.image, "a", tt.here, tt.source, tt.use); got != tt.want {
				t.Errorf("next is %v, want %v", got, tt.want)
			}
		})
	}
}
