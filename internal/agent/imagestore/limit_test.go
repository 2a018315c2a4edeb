package imagestore

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/image"
)

func TestUnpackImageObeysSetting(t *testing.T) {
	files := t.TempDir()
	if err := os.WriteFile(filepath.Join(files, "zeros"), make([]byte, 2<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(t.TempDir(), "image")
	_, err := unpackImage(t.Context(), files, dir, t.TempDir(), &argonv1.Settings{MaxUnpackedImageBytes: 1 << 20})
	if !errors.Is(err, rootfs.ErrTooLarge) || !errors.Is(err, image.ErrUnpackLimit) || !strings.Contains(err.Error(), "max-unpacked-image setting") {
		t.Errorf("got %v, want ErrTooLarge and the name of the setting", err)
	}
	if _, err := unpackImage(t.Context(), files, dir, t.TempDir(), nil); err != nil {
		t.Errorf("with the default limit: %v", err)
	}
}
