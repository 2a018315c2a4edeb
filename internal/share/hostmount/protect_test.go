package hostmount

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestReleaseKeepsOnlyWhatItFailedToClear(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	table := Table{ProtectedFile: filepath.Join(dir, "protected")}
	failing := filepath.Join(dir, strings.Repeat("x", unix.NAME_MAX+1))
	missing, notDirectory, withoutFlags := filepath.Join(dir, "missing"), table.ProtectedFile, "/proc/sys"
	if err := table.setProtected([]string{missing, failing, notDirectory, withoutFlags}); err != nil {
		t.Fatal(err)
	}
	for attempt := range 2 {
		err := table.Release(func(string) bool { return false })
		if left := table.protected(); err == nil || !slices.Equal(left, []string{failing}) {
			t.Fatalf("attempt %d left %q, and returned %v", attempt, left, err)
		}
	}
}
