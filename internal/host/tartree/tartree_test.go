package tartree

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func archiveOf(t *testing.T, dir string) []byte {
	var b bytes.Buffer
	must(t, WriteAligned(&b, dir))
	return b.Bytes()
}

func shell(t *testing.T, dir, script string) string {
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return string(out)
}

func TestRoundTrip(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	shell(t, from, `mkdir -p a/b; echo data >a/file; ln a/file hard; ln -s /etc out; mkfifo pipe; truncate -s 3M sparse
		touch "$(printf 'x\377')"; chmod 4751 a/file; chmod 1750 a .; touch -hd 2001-02-03 out a`)
	must(t, unix.Setxattr(from+"/hard", "user.a=b", []byte("\x00v"), 0), unix.Setxattr(from+"/a", "user.empty", nil, 0))
	saved := archiveOf(t, from)
	must(t, Extract(bytes.NewReader(saved), to, Exact))
	const list = `find . -printf '%p %M %n %T@ %l\n' | sort; cksum hard sparse`
	if want, got := shell(t, from, list), shell(t, to, list); got != want {
		t.Errorf("restored:\n%s\nwant:\n%s", got, want)
	}
	if n, err := unix.Getxattr(to+"/hard", "user.a=b", nil); n != 2 || !bytes.Equal(archiveOf(t, to), saved) {
		t.Errorf("the restored attributes differ (%v)", err)
	}
	clear(saved[headerSize:][:1024])
	if Extract(bytes.NewReader(saved), t.TempDir(), Exact) == nil {
		t.Error("an archive with a zeroed header was accepted")
	}
}

func TestFilesWithoutASizeAreRefused(t *testing.T) {
	if Write(io.Discard, "/proc/self/status") == nil {
		t.Error("the file was archived as empty")
	}
}

func TestMerge(t *testing.T) {
	from, to := t.TempDir(), t.TempDir()
	shell(t, from, `echo new >file; ln file hard; echo new >link; chmod 4755 file link; mkdir -m 3777 tmp; chmod 777 .`)
	shell(t, to, `echo old | tee file hard kept; ln -s kept link; chmod 700 .`)
	must(t, Extract(bytes.NewReader(archiveOf(t, from)), to, Basic))
	const want = "700 755 1777 file hard kept link tmp new new old new\n"
	if got := shell(t, to, `echo $(stat -c %a . file tmp; ls -A; cat [f-l]*)`); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestConcurrentCopiesToOneFile(t *testing.T) {
	dir := t.TempDir()
	// start begins a copy. The function that it returns sends the rest of the archive, and returns the result.
	start := func(content byte) func() error {
		must(t, os.WriteFile(dir+"/source", bytes.Repeat([]byte{content}, 4096), 0o600))
		var saved bytes.Buffer
		must(t, Write(&saved, dir+"/source"))
		r, w := io.Pipe()
		result := make(chan error)
		go func() {
			err := Extract(r, dir+"/target", Basic)
			r.Close()
			result <- err
		}()
		_, _ = w.Write(saved.Next(saved.Len() - 3000))
		return func() error {
			_, _ = saved.WriteTo(w)
			w.Close()
			return <-result
		}
	}
	first, second := start('a'), start('b')
	err := first()
	if got, _ := os.ReadFile(dir + "/target"); err == nil && bytes.Count(got, []byte("a")) != 4096 {
		t.Errorf("the first copy succeeded, but the file has %.20q", got)
	}
	must(t, second())
	if got := shell(t, dir, `echo $(ls -A; tr -s b <target)`); got != "source target b\n" {
		t.Errorf("after both copies: %q", got)
	}
}

func TestTruncatedArchive(t *testing.T) {
	from := t.TempDir()
	shell(t, from, `echo new | tee a b`)
	var saved bytes.Buffer
	must(t, Write(&saved, from))
	for size := 0; size < saved.Len(); size += 256 {
		to := t.TempDir()
		must(t, os.WriteFile(to+"/a", []byte("old\n"), 0o600))
		err := Extract(bytes.NewReader(saved.Bytes()[:size]), to, Basic)
		got := shell(t, to, `echo $(ls -A; cat *)`)
		if err == nil || !slices.Contains([]string{"a old\n", "a new\n", "a b new new\n"}, got) {
			t.Errorf("after %d bytes: got %q and the error %v", size, got, err)
		}
	}
}

func TestLargeFilesAreAligned(t *testing.T) {
	dir, data := t.TempDir(), make([]byte, alignEvery)
	_, _ = rand.Read(data[:64])
	must(t, os.WriteFile(dir+"/large", data, 0o600))
	for _, size := range []int{0, 700, chunkSize - 3*headerSize, chunkSize - 3*headerSize + 1} {
		must(t, os.WriteFile(dir+"/before", make([]byte, size), 0o600))
		saved := archiveOf(t, dir)
		at := int64(bytes.Index(saved, data[:64]))
		names, err := Overlapping(bytes.NewReader(saved), func(start, end int64) bool { return start <= at && at < end })
		if at%chunkSize != 0 || err != nil || !slices.Equal(names, []string{"/large"}) {
			t.Errorf("after %d bytes: the content starts at %d, in %q (%v)", size, at, names, err)
		}
	}
}

// FuzzExtract checks that no entry changes anything outside the destination.
func FuzzExtract(f *testing.F) {
	for _, name := range []string{"up/new", "../new", "..", "up", "link", "new"} {
		for _, kind := range []byte{tar.TypeReg, tar.TypeDir, tar.TypeLink, tar.TypeSymlink} {
			for _, keep := range []Attributes{Basic, Owners, Exact} {
				f.Add(name, "up/victim", kind, byte(keep))
			}
		}
	}
	f.Fuzz(func(t *testing.T, name, target string, kind, keep byte) {
		outside := t.TempDir()
		dir, victim := filepath.Join(outside, "dir"), filepath.Join(outside, "victim")
		must(t, os.Mkdir(dir, 0o700), os.WriteFile(victim, []byte("kept"), 0o600))
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		for _, h := range []*tar.Header{
			{Name: ".", Typeflag: tar.TypeDir},
			{Name: "up", Typeflag: tar.TypeSymlink, Linkname: ".."},
			{Name: "link", Typeflag: tar.TypeSymlink, Linkname: victim},
			{Name: name, Typeflag: kind, Linkname: target},
		} {
			h.Mode, h.Uid, h.Gid = 0o777, os.Getuid(), os.Getgid()
			_ = w.WriteHeader(h)
		}
		state := func() (s [2]unix.Stat_t) {
			must(t, unix.Stat(outside, &s[0]), unix.Stat(victim, &s[1]))
			return s
		}
		before := state()
		_ = Extract(&b, dir, Attributes(keep)%(Exact+1))
		if _, err := os.Lstat(outside + "/new"); state() != before || err == nil {
			t.Error("the archive changed files outside its directory")
		}
	})
}
