package setup

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/app/container"
)

func TestNoMountInsideShare(t *testing.T) {
	root := t.TempDir()
	if err := os.Symlink("/data", filepath.Join(root, "link")); err != nil {
		t.Fatal(err)
	}
	for target, refused := range map[string]bool{"/data/sub": true, "/link/sub": true, "/database/sub": false} {
		mounts := []container.Mount{{Source: container.ShareDir(0), Target: "/data"}, {Source: t.TempDir(), Target: target}}
		_, err := resolveTargets(root, nil, ownMounts(mounts))
		if (err != nil) != refused || refused && !strings.Contains(err.Error(), "inside the share") {
			t.Errorf("mount at %s: got %v, want refused = %t", target, err, refused)
		}
	}
}
