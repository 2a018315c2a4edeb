package rootfs_test

import (
	"bytes"
	"cmp"
	"io"
	"log"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

// An index is pulled once, and each server must later find its own image in the archive.
func TestWriteAll(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	index, configs := v1.ImageIndex(empty.Index), map[string]v1.Hash{}
	for _, architecture := range []string{"s390x", "arm64", "amd64"} {
		img, _ := random.Image(100, 2)
		configs[architecture], _ = img.ConfigName()
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: img, Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: "linux", Architecture: architecture}}})
	}
	tag, _ := name.NewTag(server.Listener.Addr().String() + "/app:1")
	if err := remote.WriteIndex(tag, index, remote.WithTransport(server.Client().Transport)); err != nil {
		t.Fatal(err)
	}
	pull := func(architecture string) (*rootfs.Image, error) {
		return (rootfs.Registry{Transport: server.Client().Transport}).Pull(t.Context(), tag.String(), architecture)
	}
	var archive bytes.Buffer
	found, err := rootfs.WriteAll(&archive, []string{"amd64", "riscv64", "arm64"}, pull)
	path := filepath.Join(t.TempDir(), "image.tar")
	if err = cmp.Or(err, os.WriteFile(path, archive.Bytes(), 0o600)); err != nil || !slices.Equal(found, []string{"amd64", "arm64"}) {
		t.Fatalf("WriteAll = %v, %v", found, err)
	}
	for _, architecture := range found {
		img, err := rootfs.Load(path, rootfs.LoadOptions{Architecture: architecture})
		if err != nil {
			t.Fatal(err)
		}
		if got, _ := img.ConfigName(); got != configs[architecture] || validate.Image(img) != nil {
			t.Errorf("%s: got image %v, want %v: %v", architecture, got, configs[architecture], validate.Image(img))
		}
	}
	if _, err := rootfs.WriteAll(io.Discard, []string{"riscv64"}, pull); err == nil || !strings.Contains(err.Error(), "not riscv64") {
		t.Errorf("an index without the architecture: %v", err)
	}
	files := func(architecture string) (*rootfs.Image, error) {
		return rootfs.Load(filepath.Dir(path), rootfs.LoadOptions{Architecture: architecture})
	}
	if found, err := rootfs.WriteAll(io.Discard, found, files); err != nil || len(found) != 1 {
		t.Errorf("a directory of files is for %v: %v", found, err)
	}
}
