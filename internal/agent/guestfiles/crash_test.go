package guestfiles

import (
	"os"
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/hypervisor/serial"
)

func TestScanRemovesTheDirectoriesOfCrashedGuests(t *testing.T) {
	d := Dirs{Dir: t.TempDir(), RunDir: t.TempDir()}
	for _, guestID := range []string{"A-1", "B-1", "B-2"} {
		if _, err := d.Make(guestID); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(serial.LogPath(d.Guest("A-1")), []byte("last words"), 0o600); err != nil {
		t.Fatal(err)
	}
	retained := d.Scan([]string{"B-2"})
	if got := d.Machines(); !slices.Equal(got, []string{"B"}) {
		t.Errorf("the machines with a guest directory are %v, want B once", got)
	}
	if log, err := d.ConsoleLog("A"); string(log) != "last words" || !slices.Equal(retained, []string{"A"}) {
		t.Errorf("retained %v, with the log %q, %v", retained, log, err)
	}
}
