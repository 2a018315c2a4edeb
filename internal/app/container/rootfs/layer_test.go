package rootfs_test

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/image"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storeAndUnpack passes an image through the archive format in which servers store it.
func storeAndUnpack(t *testing.T, img v1.Image, limit int64) rootfs.Tree {
	t.Helper()
	archive := filepath.Join(t.TempDir(), "image.tar")
	write(t, archive, img)
	loaded, err := rootfs.Load(archive, rootfs.LoadOptions{})
	must(t, err)
	defer loaded.Close()
	tree, err := rootfs.Unpack(t.Context(), loaded, archive+".tree", limit, nil)
	must(t, err)
	return tree
}

// output runs a shell script in dir.
func output(t *testing.T, dir, script string, stdin []byte) []byte {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir, cmd.Stdin, cmd.Stderr = dir, bytes.NewReader(stdin), t.Output()
	out, err := cmd.Output()
	must(t, err)
	return out
}

// A layer from GNU tar is unpacked to the files that it was made from.
func TestLayerMetadata(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := t.TempDir()
	output(t, dir, `mkdir etc; echo a:x:70000:5::/: >etc/passwd; touch ping; ln ping hard; mkfifo pipe; ln -s none link
		truncate -s 8M sparse; echo x >>sparse; truncate -s 9M sparse
		chown -h 1000660000:7 ping link; chmod 4711 ping; chmod 1777 etc; touch -hd 2001-01-01 *`, nil)
	netRaw := append([]byte{1, 0, 0, 2, 0, 0x20}, make([]byte, 14)...)
	xattrs := map[string]string{"ping": "security.capability", "etc": "user.a", "sparse": "trusted.overlay.redirect"}
	for file, key := range xattrs {
		must(t, unix.Setxattr(filepath.Join(dir, file), key, netRaw, 0))
	}
	const describe = `cksum sparse; test $(stat -c %b sparse) -lt 1000; find * -printf '%p %y %m %U:%G %n %l %Ts\n'`
	var tree rootfs.Tree
	for _, format := range []string{"gnu", "pax --xattrs --pax-option=comment=global"} {
		tree = storeAndUnpack(t, imageOf(t, output(t, dir, "tar -cS --format "+format+" .", nil)), 1<<20)
		if got, want := output(t, tree.Root, describe, nil), output(t, dir, describe, nil); !bytes.Equal(got, want) {
			t.Errorf("%s: got:\n%s\nwant:\n%s", format, got, want)
		}
	}
	if !slices.Equal(tree.LargeIDs, []uint32{70000, 1000660000}) {
		t.Errorf("large IDs are %v", tree.LargeIDs)
	}
	for file, key := range xattrs {
		if _, err := unix.Getxattr(filepath.Join(tree.Root, file), key, nil); (err != nil) != strings.HasPrefix(key, "trusted.") {
			t.Errorf("xattr %s: %v", key, err)
		}
	}
}

// compressedLayer is a layer whose blob has any compression.
type compressedLayer struct {
	v1.Layer
	plain v1.Layer
}

func (l compressedLayer) DiffID() (v1.Hash, error) { return l.plain.DiffID() }

func TestLayerCompression(t *testing.T) {
	plain := tarOf(t, entry{"a", "1"})
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1))
	must(t, err)
	blobs := map[string][]byte{
		"zstd":                 encoder.EncodeAll(plain, nil),
		"zstd skippable frame": encoder.EncodeAll(plain, []byte("\x50\x2a\x4d\x18\x00\x00\x00\x00")),
	}
	for _, tool := range []string{"cat", "gzip", "xz", "bzip2"} {
		blobs[tool] = output(t, "", tool, plain)
	}
	for name, blob := range blobs {
		t.Run(name, func(t *testing.T) {
			l, other := compressedLayer{static.NewLayer(blob, types.OCILayer), layer(t, plain)}, layer(t, tarOf(t, entry{"b", "2"}))
			for _, layers := range [][]v1.Layer{{l, other}, {other, l}} {
				img, err := mutate.AppendLayers(empty.Image, layers...)
				must(t, err)
				if got := list(t, storeAndUnpack(t, img, ampleLimit).Root); !slices.Equal(got, []string{"a: 1", "b: 2"}) {
					t.Errorf("got %q", got)
				}
			}
		})
	}
}

// Docker allows 127 layers, which may repeat or be empty.
func TestManyLayers(t *testing.T) {
	add, hide := layer(t, tarOf(t, entry{"a", "1"})), layer(t, tarOf(t, entry{".wh.a", ""}))
	img, err := mutate.AppendLayers(empty.Image, append(slices.Repeat([]v1.Layer{add, hide, layer(t, nil)}, 42), add)...)
	must(t, err)
	if got := list(t, storeAndUnpack(t, img, ampleLimit).Root); !slices.Equal(got, []string{"a: 1"}) {
		t.Errorf("got %q", got)
	}
}

// A password is sent without TLS only if the login allows that.
func TestLoginRequiresTLS(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "secret" {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
		}
	}))
	defer server.Close()
	for _, allowed := range []bool{false, true} {
		r := rootfs.Registry{Transport: server.Client().Transport, Login: image.Login{Username: "ci", Password: "secret", PlainHTTP: allowed}}
		if err := r.CheckLogin(t.Context(), server.Listener.Addr().String()); (err == nil) != allowed {
			t.Errorf("PlainHTTP = %v: got error %v", allowed, err)
		}
	}
}

func TestLegacyArchiveIsNotCompressed(t *testing.T) {
	data, file := tarOf(t, entry{"a", "content"}), filepath.Join(t.TempDir(), "image.tar")
	config, err := imageOf(t, data, data).RawConfigFile()
	must(t, err)
	archive := tarOf(t,
		entry{"1/layer.tar", string(data)}, entry{"2/layer.tar -> ../1/layer.tar", ""}, entry{"c", string(config)},
		entry{"manifest.json", `[{"Config": "c", "Layers": ["1/layer.tar", "2/layer.tar"]}]`})
	for range 2 { // The second round reads the output of the first.
		must(t, os.WriteFile(file, archive, 0o600))
		img, err := rootfs.Load(file, rootfs.LoadOptions{})
		must(t, err)
		_, err = unpack(t, img, ampleLimit)
		must(t, err)
		var stored bytes.Buffer
		must(t, img.Write(&stored))
		must(t, img.Close())
		archive = stored.Bytes()
		if n := bytes.Count(archive, data); n != 1 {
			t.Fatalf("the stored archive has %d uncompressed copies of the layer, want 1", n)
		}
	}
}
