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
	settings := &argonv1.Settings{MaxUnpackedImageBytes: 1 << 20}
	apps := Apps{AppOptions{Spool: t.TempDir(), Settings: func() *argonv1.Settings { return settings }}}
	_, err := apps.unpackImage(t.Context(), files, dir, nil)
	if !errors.Is(err, rootfs.ErrTooLarge) || !errors.Is(err, image.ErrUnpackLimit) || !strings.Contains(err.Error(), "max-unpacked-image setting") {
		t.Errorf("got %v, want ErrTooLarge and the name of the setting", err)
	}
	settings = nil
	var reported int64
	if _, err := apps.unpackImage(t.Context(), files, dir, func(n int64) { reported = n }); err != nil || reported < 2<<20 {
		t.Errorf("with the default limit: %v after a progress of %d bytes", err, reported)
	}
}
