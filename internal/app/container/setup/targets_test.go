package setup

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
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

func TestOptionalMounts(t *testing.T) {
	root := t.TempDir()
	if err := errors.Join(os.Symlink("srv", root+"/link"), os.WriteFile(root+"/file", nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	for target, want := range map[string]int{"/data": 2, "/link": 1, "/link/db": 1, "/file": 1} {
		s := &container.Spec{Mounts: []container.Mount{{Target: "/srv"}, {Target: target, Optional: true}}}
		if got := withoutNeedless(s, root, s.Mounts); !slices.Equal(got, s.Mounts[:want]) {
			t.Errorf("VOLUME %s: got the mounts %v", target, got)
		}
	}
}
