package rootfs_test

import (
	"archive/tar"
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"go.uber.org/goleak"

	"github.com/argon-cluster/argon/internal/app/container/rootfs"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// ampleLimit is a size limit that no test image reaches.
const ampleLimit = 1 << 30

// entry is a tar entry. A name that ends in "/" is a directory, "a -> b" is a symlink, and "a = b"
// is a hard link.
type entry struct{ name, content string }

func tarOf(t testing.TB, entries ...entry) []byte {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, e := range entries {
		h := &tar.Header{Name: e.name, Mode: 0o644, Size: int64(len(e.content)), Typeflag: tar.TypeReg}
		if strings.HasSuffix(e.name, "/") {
			h.Typeflag, h.Mode = tar.TypeDir, 0o755
		}
		for mark, kind := range map[string]byte{" -> ": tar.TypeSymlink, " = ": tar.TypeLink, " dev ": tar.TypeChar} {
			if name, to, ok := strings.Cut(e.name, mark); ok {
				h.Name, h.Linkname, h.Typeflag = name, to, kind
			}
		}
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, e.content); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func layer(t testing.TB, data []byte) v1.Layer {
	t.Helper()
	l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(data)), nil })
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func imageOf(t testing.TB, layers ...[]byte) v1.Image {
	t.Helper()
	img := empty.Image
	for _, l := range layers {
		var err error
		if img, err = mutate.AppendLayers(img, layer(t, l)); err != nil {
			t.Fatal(err)
		}
	}
	return withConfig(t, img, runtime.GOARCH)
}

func withConfig(t testing.TB, img v1.Image, architecture string) v1.Image {
	t.Helper()
	about, err := img.ConfigFile()
	if err != nil {
		t.Fatal(err)
	}
	about = about.DeepCopy()
	about.OS, about.Architecture = "linux", architecture
	about.Config = v1.Config{
		Entrypoint: []string{"/bin/web"}, Cmd: []string{"--port", "80"}, Env: []string{"A=b"}, User: "web", StopSignal: "SIGQUIT", WorkingDir: "/srv",
		Volumes: map[string]struct{}{"/data": {}}, ExposedPorts: map[string]struct{}{"80/tcp": {}},
	}
	if img, err = mutate.ConfigFile(img, about); err != nil {
		t.Fatal(err)
	}
	return img
}

// list returns a tree's entries in order, as "path/", "path -> link" or "path: content".
func list(t *testing.T, root string) []string {
	t.Helper()
	var all []string
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		name, _ := filepath.Rel(root, path)
		switch d.Type() {
		case fs.ModeDir:
			all = append(all, name+"/")
		case fs.ModeSymlink:
			to, err := os.Readlink(path)
			all = append(all, name+" -> "+to)
			return err
		default:
			data, err := os.ReadFile(path)
			all = append(all, name+": "+string(data))
			return err
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func unpack(t *testing.T, img v1.Image, most int64) ([]string, error) {
	t.Helper()
	above := t.TempDir()
	tree, err := rootfs.Unpack(t.Context(), img, filepath.Join(above, "image"), most, nil)
	if err != nil {
		if left := list(t, above); len(left) > 0 {
			t.Errorf("failed unpack (%v) left %q behind", err, left)
		}
		return nil, err
	}
	return list(t, tree.Root), nil
}

// Layers override lower layers, and symlinks are resolved as in a container.
func TestUnpack(t *testing.T) {
	for name, c := range map[string]struct {
		layers [][]entry
		want   []string
	}{
		"one": {[][]entry{{{"etc/", ""}, {"etc/a", "1"}, {"/b", "2"}, {"./c", "3"}}}, []string{"b: 2", "c: 3", "etc/", "etc/a: 1"}},
		"upper layer wins": {
			[][]entry{{{"a", "1"}, {"d/x", "1"}, {"e/x", "1"}, {"f", "1"}}, {{"a", "2"}, {"d/y", "2"}, {"e", "2"}, {"f/", ""}}},
			[]string{"a: 2", "d/", "d/x: 1", "d/y: 2", "e: 2", "f/"},
		},
		"hidden":                 {[][]entry{{{"d/a", ""}, {"d/b", ""}, {"e/a", ""}}, {{"d/.wh.a", ""}, {".wh.e", ""}, {".wh.none", ""}}}, []string{"d/", "d/b: "}},
		"opaque whiteout":        {[][]entry{{{"d/a", ""}, {"d/e/b", ""}}, {{"d/new", ""}, {"d/e/new", ""}, {"d/.wh..wh..opq", ""}}}, []string{"d/", "d/e/", "d/e/new: ", "d/new: "}},
		"through symlinks":       {[][]entry{{{"run/", ""}, {"var/run -> /run", ""}, {"v -> var", ""}}, {{"var/run/a", "1"}, {"v/b", "2"}}}, []string{"run/", "run/a: 1", "v -> var", "var/", "var/b: 2", "var/run -> /run"}},
		"symlinks are preserved": {[][]entry{{{"etc/mtab -> ../../../proc/mounts", ""}, {"a -> /none", ""}}}, []string{"a -> /none", "etc/", "etc/mtab -> ../../../proc/mounts"}},
		"above the root":         {[][]entry{{{"up -> ../../..", ""}, {"up/a", "1"}}}, []string{"a: 1", "up -> ../../.."}},
		"hard links":             {[][]entry{{{"a", "1"}, {"d/b = a", ""}, {"c = /a", ""}}}, []string{"a: 1", "c: 1", "d/", "d/b: 1"}},
		"no devices":             {[][]entry{{{"dev/null dev x", ""}, {"a", ""}}}, []string{"a: ", "dev/"}},
		"link to a device":       {[][]entry{{{"a dev x", ""}, {"b = a", ""}}}, nil},
		"link to itself":         {[][]entry{{{"a", "1"}, {"a = a", ""}}}, []string{"a: 1"}},
		"link to lower layer":    {[][]entry{{{"a", "1"}}, {{"b = a", ""}}, {{"a", "2"}}}, []string{"a: 2", "b: 1"}},
		"AUFS links":             {[][]entry{{{".wh..wh.plnk/", ""}, {".wh..wh.plnk/1", "1"}, {"a = .wh..wh.plnk/1", ""}}}, []string{"a: 1"}},
		"odd paths":              {[][]entry{{{"/../a", "1"}, {".//d/./../b", "2"}}}, []string{"a: 1", "b: 2"}},
		"opaque, not UTF-8":      {[][]entry{{{"\xff/a", ""}}, {{"\xff/.wh..wh..opq", ""}}}, []string{"\xff/"}},
		"implied directory":      {[][]entry{{{"a", "1"}}, {{"a/b", "2"}}}, []string{"a/", "a/b: 2"}},
		"whiteout below a file":  {[][]entry{{{"a/b", "1"}}, {{"a", "2"}, {"a/.wh.b", ""}}}, []string{"a: 2"}},
		"late whiteout":          {[][]entry{{{"a/b", ""}}, {{"a/c", ""}, {".wh.a", ""}}}, []string{"a/", "a/c: "}},
		"file replaces symlink":  {[][]entry{{{"a -> /b", ""}, {"b", "1"}, {"a", "2"}}}, []string{"a: 2", "b: 1"}},
	} {
		t.Run(name, func(t *testing.T) {
			var layers [][]byte
			for _, l := range c.layers {
				layers = append(layers, tarOf(t, l...))
			}
			got, err := unpack(t, imageOf(t, layers...), ampleLimit)
			if err != nil || !slices.Equal(got, c.want) {
				t.Errorf("%v, got %q, want %q", err, got, c.want)
			}
		})
	}
}

// A hostile or damaged image is rejected with the cause, and leaves nothing behind.
func TestHostile(t *testing.T) {
	for want, entries := range map[string][]entry{
		"../x: path escapes":                {{"../x", ""}},
		"a/../../x: path escapes":           {{"a/../../x", ""}},
		"l: path escapes":                   {{"l = ../../etc/passwd", ""}},
		"too many levels of symbolic links": {{"a -> b", ""}, {"b -> a", ""}, {"a/x", ""}},
		"too large":                         {{"a", strings.Repeat("x", 1<<20)}},
		"is not a directory":                {{"a", ""}, {"a/b", ""}},
		"invalid whiteout":                  {{"d/.wh...", ""}},
	} {
		if _, err := unpack(t, imageOf(t, tarOf(t, entries...)), 100<<10); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	many := make([]entry, 100)
	for i := range many {
		many[i].name = fmt.Sprint(i)
	}
	if _, err := unpack(t, imageOf(t, tarOf(t, many...)), 100<<10); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("empty files did not count toward the limit: %v", err)
	}
}

// An image is loaded from every supported format, and written in a single archive format.
func TestLoad(t *testing.T) {
	img := imageOf(t, tarOf(t, entry{"bin/web", "1"}), tarOf(t, entry{"b", "2"}))
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	write(t, at("docker.tar"), img)
	oci, err := layout.Write(at("oci"), empty.Index)
	if err == nil {
		err = oci.AppendImage(img)
	}
	if err == nil {
		err = oci.AppendImage(withConfig(t, img, "mips"), layout.WithPlatform(v1.Platform{OS: "linux", Architecture: "mips"}))
	}
	if err != nil {
		t.Fatal(err)
	}
	run(t, "tar", "-C", at("oci"), "-cf", at("oci.tar"), ".")
	run(t, "gzip", "-k", at("oci.tar"), at("docker.tar"))
	for _, name := range []string{"docker.tar", "docker.tar.gz", "oci", "oci.tar", "oci.tar.gz"} {
		loaded, err := rootfs.Load(at(name), rootfs.LoadOptions{})
		if err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		write(t, at("again.tar"), loaded)
		if err := loaded.Close(); err != nil {
			t.Error(err)
		}
		again, err := rootfs.Load(at("again.tar"), rootfs.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		tree, err := rootfs.Unpack(t.Context(), again, at(name+".tree"), ampleLimit, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := list(t, tree.Root); !slices.Equal(got, []string{"b: 2", "bin/", "bin/web: 1"}) {
			t.Errorf("%s: got %q", name, got)
		}
		if got := tree.Args(nil); !slices.Equal(got, []string{"/bin/web", "--port", "80"}) || tree.Config.User != "web" {
			t.Errorf("%s: got args %q and user %q", name, got, tree.Config.User)
		}
		if got := tree.Args([]string{"-h"}); !slices.Equal(got, []string{"/bin/web", "-h"}) {
			t.Errorf("%s: got args %q", name, got)
		}
	}
}

func write(t *testing.T, path string, img v1.Image) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := (&rootfs.Image{Image: img}).Write(f); err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v: %s", name, args, err, out)
	}
}

// compile builds a static executable.
func compile(t *testing.T, path string) {
	t.Helper()
	source := filepath.Join(t.TempDir(), "main.go")
	if err := os.WriteFile(source, []byte("package main\nfunc main() {}"), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("go", "build", "-trimpath", "-o", path, source)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

// A static executable, a directory and a tarball each yield a deterministic image.
func TestBuildImage(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	compile(t, at("hello"))
	if err := errors.Join(os.MkdirAll(at("files/etc"), 0o755), os.WriteFile(at("files/etc/a"), []byte("1"), 0o600), os.Link(at("files/etc/a"), at("files/b")), os.Symlink("b", at("files/c"))); err != nil {
		t.Fatal(err)
	}
	run(t, "tar", "-C", at("files"), "-czf", at("files.tgz"), ".")
	for name, want := range map[string][]string{
		"hello": {"hello", "tmp/"}, "files": {"b: 1", "c -> b", "etc/", "etc/a: 1"}, "files.tgz": {"b: 1", "c -> b", "etc/", "etc/a: 1"},
	} {
		img, err := rootfs.Load(at(name), rootfs.LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		var first, second bytes.Buffer
		if err := errors.Join(img.Write(&first), img.Write(&second)); err != nil || !bytes.Equal(first.Bytes(), second.Bytes()) {
			t.Errorf("%s: two writes differ, err = %v", name, err)
		}
		tree, err := rootfs.Unpack(t.Context(), img, at(name+".tree"), ampleLimit, nil)
		if err != nil {
			t.Fatal(err)
		}
		if name == "hello" {
			if got := tree.Args([]string{"x"}); !slices.Equal(got, []string{"/hello", "x"}) {
				t.Errorf("got args %q", got)
			}
			run(t, filepath.Join(tree.Root, "hello"))
			if err := os.WriteFile(filepath.Join(tree.Root, "hello"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			want[0] = "hello: "
		}
		if got := list(t, tree.Root); !slices.Equal(got, want) {
			t.Errorf("%s: got %q", name, got)
		}
		if err := img.Close(); err != nil {
			t.Error(err)
		}
	}
}

// Load explains why an input is not a valid image.
func TestInvalidImage(t *testing.T) {
	dir := t.TempDir()
	at := func(name string) string { return filepath.Join(dir, name) }
	compile(t, at("foreign"))
	program, err := os.ReadFile(at("foreign"))
	if err != nil {
		t.Fatal(err)
	}
	const other = "s390x"
	binary.LittleEndian.PutUint16(program[18:], uint16(elf.EM_S390)) // e_machine
	if err := os.WriteFile(at("foreign"), program, 0o755); err != nil {
		t.Fatal(err)
	}
	img := imageOf(t, tarOf(t, entry{"a", strings.Repeat("x", 5000)}))
	write(t, at("good.tar"), img)
	write(t, at("foreign.tar"), withConfig(t, img, other))
	good, err := os.ReadFile(at("good.tar"))
	if err != nil {
		t.Fatal(err)
	}
	shell, err := os.ReadFile("/bin/sh")
	if err != nil {
		t.Fatal(err)
	}
	for name, data := range map[string][]byte{
		"script": []byte("#!/bin/sh\necho hello\n"), "text": []byte("hello"), "none": {}, "cut.tar": good[:len(good)/2], "cut": []byte("\x7fELF\x02\x01"),
		"needs": shell, "out.tar": tarOf(t, entry{"a", "1"}, entry{"../b", "2"}), "cut.gz": []byte("\x1f\x8b\x08\x00"),
	} {
		if err := os.WriteFile(at(name), data, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]string{
		"nothing": "no such file", "none": "file is empty", "script": "unrecognized image format", "text": "unrecognized image format", "cut.tar": "damaged",
		"cut": "damaged executable", "out.tar": "../b: path escapes", "needs": "link it statically", "cut.gz": "damaged or truncated", "foreign": "executable is for " + other, "foreign.tar": "image is for " + other,
	} {
		if img, err := rootfs.Load(at(name), rootfs.LoadOptions{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", name, err, want)
			if err == nil {
				_ = img.Close()
			}
		}
	}
}

// damaged is an image whose layer does not match its digest.
type damaged struct{ v1.Image }

func (d damaged) Layers() ([]v1.Layer, error) {
	all, err := d.Image.Layers()
	return append(all[:1:1], all[0]), err
}

// A layer that does not match its digest is rejected, and leaves nothing behind.
func TestDamagedLayer(t *testing.T) {
	img := damaged{imageOf(t, tarOf(t, entry{"a", "1"}), tarOf(t, entry{"a", "2"}))}
	if _, err := unpack(t, img, ampleLimit); err == nil || !strings.Contains(err.Error(), "layer 2 of 2: damaged image") {
		t.Errorf("got %v", err)
	}
}

// Concurrent unpacks of one image produce a single directory.
func TestUnpackOnce(t *testing.T) {
	img, dir := imageOf(t, tarOf(t, entry{"a", "1"})), filepath.Join(t.TempDir(), "image")
	var all sync.WaitGroup
	for range 10 {
		all.Go(func() {
			if tree, err := rootfs.Unpack(t.Context(), img, dir, ampleLimit, nil); err != nil {
				t.Error(err)
			} else if _, err := os.Stat(filepath.Join(tree.Root, "a")); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if left, err := os.ReadDir(filepath.Dir(dir)); err != nil || len(left) != 1 {
		t.Errorf("got entries %v, err = %v; want one", left, err)
	}
}

// inMemory returns a temporary directory on tmpfs, if possible, to avoid disk latency.
func inMemory(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "argon-test-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// FuzzUnpack checks that no layer can change anything outside the image's directory.
func FuzzUnpack(f *testing.F) {
	for _, entries := range [][]entry{
		{{"etc/a", "1"}, {"b -> etc", ""}, {"b/c", "2"}, {"etc/.wh..wh..opq", ""}},
		{{"up -> ../../outside", ""}, {"up/x", ""}, {"up", ""}},
		{{"a -> /outside", ""}, {"b = a", ""}, {"b", "2"}, {".wh.a", ""}},
		{{"../outside", "1"}},
		{{"a = ../outside", ""}, {"a", "2"}},
	} {
		f.Add(tarOf(f, entries...))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		above := inMemory(t)
		outside := filepath.Join(above, "outside")
		if err := os.WriteFile(outside, []byte("mine"), 0o600); err != nil {
			t.Fatal(err)
		}
		l, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(data)), nil })
		if err != nil {
			return
		}
		img, err := mutate.AppendLayers(empty.Image, l)
		if err != nil {
			return
		}
		_, err = rootfs.Unpack(t.Context(), img, filepath.Join(above, "image"), 1<<20, nil)
		left, rerr := os.ReadDir(above)
		if rerr != nil {
			t.Fatal(rerr)
		}
		if want := map[bool]int{true: 2, false: 1}[err == nil]; len(left) != want {
			t.Errorf("err = %v; unexpected entries %v", err, left)
		}
		if got, err := os.ReadFile(outside); err != nil || string(got) != "mine" {
			t.Errorf("outside file has content %q, err = %v", got, err)
		}
	})
}

// FuzzLoad checks that any input yields either an image or an error.
func FuzzLoad(f *testing.F) {
	var b bytes.Buffer
	if err := (&rootfs.Image{Image: imageOf(f, tarOf(f, entry{"a", "1"}))}).Write(&b); err != nil {
		f.Fatal(err)
	}
	f.Add(b.Bytes())
	f.Add(tarOf(f, entry{"index.json", `{"schemaVersion":2,"manifests":[{"mediaType":"application/vnd.oci.image.manifest.v1+json","digest":"sha256:0000000000000000000000000000000000000000000000000000000000000000","size":2}]}`}))
	f.Add([]byte("\x7fELF\x02\x01\x01"))
	f.Fuzz(func(t *testing.T, data []byte) {
		above := inMemory(t)
		path := filepath.Join(above, "file")
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		img, err := rootfs.Load(path, rootfs.LoadOptions{})
		if err != nil {
			return
		}
		_, _ = rootfs.Unpack(t.Context(), img, filepath.Join(above, "image"), 1<<20, nil)
		if err := img.Close(); err != nil {
			t.Error(err)
		}
	})
}
