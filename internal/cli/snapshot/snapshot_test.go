package snapshot

import (
	"testing"
)

func TestSplitSnapshot(t *testing.T) {
	for path, want := range map[string]bool{"db/monday": true, "db": false, "/monday": false, "db/": false, "a/b/c": false, "": false} {
		if _, _, ok := SplitPath(path); ok != want {
			t.Errorf("%q: %v", path, ok)
		}
	}
}
