package rootfs_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

// blobs maps the hexadecimal SHA-256 of each blob to its content.
type blobs map[string]string

// add stores a blob and returns its descriptor.
func (b blobs) add(kind types.MediaType, content string) string {
	sum := fmt.Sprintf("%x", sha256.Sum256([]byte(content)))
	b[sum] = content
	return fmt.Sprintf(`{"mediaType":%q,"digest":"sha256:%s","size":%d}`, kind, sum, len(content))
}

func (b blobs) manifest(config string, layers int) string {
	return fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":%s}`, b.add(types.OCIConfigJSON, config), array(b.add(types.OCILayer, ""), layers))
}

func (b blobs) layout(descriptor string) []entry {
	files := []entry{{"index.json", `{"manifests":[` + descriptor + `]}`}}
	for sum, content := range b {
		files = append(files, entry{"blobs/sha256/" + sum, content})
	}
	return files
}

// serve starts a registry that has one image.
func (b blobs) serve(manifest string) *httptest.Server {
	return httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", string(types.OCIManifestSchema1))
		content, isBlob := b[strings.TrimPrefix(path.Base(r.URL.Path), "sha256:")]
		if !isBlob {
			content = manifest
		}
		_, _ = io.WriteString(w, content) // the client hangs up at its limit
	}))
}

func array(element string, n int) string {
	return "[" + strings.TrimSuffix(strings.Repeat(element+",", n), ",") + "]"
}

func loadArchive(t *testing.T, files ...entry) error {
	t.Helper()
	file := filepath.Join(t.TempDir(), "image.tar")
	if err := os.WriteFile(file, tarOf(t, files...), 0o600); err != nil {
		t.Fatal(err)
	}
	img, err := rootfs.Load(file, rootfs.LoadOptions{})
	if err != nil {
		return err
	}
	return img.Close()
}

func TestMetadataLimits(t *testing.T) {
	for _, tt := range []struct {
		name, config string
		layers       int
		want         error
	}{
		{"ordinary", `{"history":` + array("{}", 1000) + `}`, 127, nil},
		{"long configuration", `{"author":"` + strings.Repeat("a", 5<<20) + `"}`, 1, rootfs.ErrMetadataTooLarge},
		{"many values", `{"history":` + array("{}", 60_000) + `}`, 1, rootfs.ErrMetadataTooLarge},
		{"many layers", `{}`, 300, rootfs.ErrMetadataTooLarge},
	} {
		b := blobs{}
		manifest := b.manifest(tt.config, tt.layers)
		registry := b.serve(manifest)
		_, pulled := (rootfs.Registry{Transport: registry.Client().Transport}).Pull(t.Context(), registry.Listener.Addr().String()+"/app:1", runtime.GOARCH)
		registry.Close()
		saved := entry{"manifest.json", `[{"Config":"c","Layers":` + array(`"l"`, tt.layers) + `}]`}
		for source, err := range map[string]error{
			"registry":    pulled,
			"OCI layout":  loadArchive(t, b.layout(b.add(types.OCIManifestSchema1, manifest))...),
			"docker save": loadArchive(t, saved, entry{"c", tt.config}, entry{"l", "layer"}),
		} {
			if !errors.Is(err, tt.want) {
				t.Errorf("%s, %s: got %v, want %v", tt.name, source, err, tt.want)
			}
		}
	}
}

func TestMetadataLimitsCannotBeBypassed(t *testing.T) {
	large := `{"history":` + array("{}", 60_000) + `}`
	saved := entry{"manifest.json", `[{"Config":"c"}]`}
	b := blobs{}
	nested := b.add(types.OCIManifestSchema1, b.manifest("{}", 1))
	for range 3 {
		nested = b.add(types.OCIImageIndex, `{"manifests":`+array(nested, 10)+`}`)
	}
	digest := `"sha256:` + strings.Repeat("0", 64) + `"`
	layer := `{"digest":` + digest + `,"annotations":{"a":"` + strings.Repeat("a", 1<<20) + `"}}`
	annotated := `{"config":` + b.add(types.OCIConfigJSON, "{}") + `,"layers":[` + layer + `]}`
	sources := entry{"manifest.json", `[{"Config":"c","LayerSources":{` + digest + `:` + layer + `}}]`}
	for name, files := range map[string][]entry{
		"large layer descriptor":  b.layout(b.add(types.OCIManifestSchema1, annotated)),
		"large layer source":      {sources, {"c", "{}"}},
		"linked configuration":    {saved, {"c -> d", ""}, {"d", large}},
		"duplicate configuration": {saved, {"c", large}, {"c", "{}"}},
		"large manifest":          {{"manifest.json", `[{"Config":"c","RepoTags":` + array(`""`, 60_000) + `}]`}, {"c", "{}"}},
		"nested indexes":          b.layout(nested),
	} {
		if err := loadArchive(t, files...); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

func TestPulledLayersAreNotMetadata(t *testing.T) {
	b := blobs{}
	manifest := fmt.Sprintf(`{"schemaVersion":2,"config":%s,"layers":[%s]}`, b.add(types.OCIConfigJSON, "{}"), b.add(types.OCILayer, strings.Repeat(",", 5<<20)))
	registry := b.serve(manifest)
	defer registry.Close()
	img, err := (rootfs.Registry{Transport: registry.Client().Transport}).Pull(t.Context(), registry.Listener.Addr().String()+"/app:1", runtime.GOARCH)
	if err == nil {
		err = img.Write(io.Discard)
	}
	if err != nil {
		t.Error(err)
	}
}

func TestPullLimitsNestedIndexes(t *testing.T) {
	b := blobs{}
	index := `{"manifests":[` + b.add(types.OCIManifestSchema1, b.manifest("{}", 0)) + `]}`
	for range 100 {
		index = `{"manifests":[` + b.add(types.OCIImageIndex, index) + `]}`
	}
	b["1"] = index
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", string(types.OCIImageIndex))
		_, _ = io.WriteString(w, b[strings.TrimPrefix(path.Base(r.URL.Path), "sha256:")])
	}))
	defer registry.Close()
	if _, err := (rootfs.Registry{Transport: registry.Client().Transport}).Pull(t.Context(), registry.Listener.Addr().String()+"/app:1", runtime.GOARCH); !errors.Is(err, rootfs.ErrMetadataTooLarge) {
		t.Errorf("got %v, want ErrMetadataTooLarge", err)
	}
}
