package image

import (
	"os"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/image"
)

// Existing images are not imported again, and a machine's disk is built from an existing container
// image.
func TestFindImage(t *testing.T) {
	named := func(name, source string, format image.Format) *argonv1.Image {
		return &argonv1.Image{Meta: &argonv1.Meta{Name: name}, Source: source, SourceFormat: string(format)}
	}
	list := []*argonv1.Image{
		named("app", "app.tar", image.App),
		named("nginx-1-27", "oci://nginx:1.27", image.App),
		named("nginx-1-27-2", "image://nginx-1-27", image.AppDisk),
		named("redis-8", "oci://redis:8", image.AppDisk),
		named("debian", "debian.qcow2", image.QCOW2),
	}
	for _, c := range []struct {
		format             image.Format
		source, name, from string
	}{
		{image.App, "app", "app", ""},
		{image.App, "nginx:1.27", "nginx-1-27", ""},
		{image.App, "redis:8", "", "redis:8"},
		{image.App, "debian", "debian", ""}, // The cluster rejects this later.
		{image.App, "./app.tar", "", "./app.tar"},
		{image.AppDisk, "app", "", "image://app"},
		{image.AppDisk, "nginx:1.27", "nginx-1-27-2", ""},
		{image.AppDisk, "nginx-1-27", "nginx-1-27-2", ""},
		{image.AppDisk, "nginx-1-27-2", "nginx-1-27-2", ""},
		{image.AppDisk, "redis:8", "redis-8", ""},
		{image.AppDisk, "debian", "", "image://debian"}, // The cluster rejects this too.
		{image.AppDisk, "mysql:9", "", "mysql:9"},
	} {
		if name, from := findImage(list, c.format, c.source); name != c.name || from != c.from {
			t.Errorf("%s as %s: got %q, from %q; want %q, from %q", c.source, c.format, name, from, c.name, c.from)
		}
	}
}

func TestOpenAppPrefersLocalArchive(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, local := range map[string]bool{"bb2.tar": true, "bb2.tar.gz": true, "nginx": false} {
		if err := os.WriteFile(name, []byte("data"), 0o600); err != nil {
			t.Fatal(err)
		}
		header := &argonv1.ImportImageRequest_Header{}
		data, err := OpenApp(&session.Session{}, name, header)
		if err != nil {
			t.Fatal(err)
		}
		if data.Close(); (header.GetUrl() == "") != local {
			t.Errorf("%s: header = %v, want local = %v", name, header, local)
		}
	}
}
