package guestfiles

import (
	"slices"
	"testing"
)

func TestForgetRemovesTheDirectoriesOfCrashedGuests(t *testing.T) {
	d := Dirs{Dir: t.TempDir(), RunDir: t.TempDir()}
	for _, guestID := range []string{"A-1", "A-2", "B-1"} {
		if _, err := d.Make(guestID); err != nil {
			t.Fatal(err)
		}
	}
	d.Forget("A")
	if got := d.Kept(); !slices.Equal(got, []string{"B"}) {
		t.Errorf("kept %v, want B", got)
	}
}
