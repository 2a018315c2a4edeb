package filetree

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// shell runs a script in dir and returns its output.
func shell(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

// newVolume returns a volume whose image and content the two scripts create.
func newVolume(t *testing.T, inImage, inVolume string) Volume {
	t.Helper()
	root, err := os.OpenRoot(t.TempDir())
	must(t, err)
	t.Cleanup(func() { _ = root.Close() })
	v := Volume{Dir: t.TempDir(), Image: root, UID: os.Getuid(), GID: os.Getgid()}
	shell(t, root.Name(), inImage)
	shell(t, v.Dir, inVolume)
	return v
}

func TestConcurrentSeedsKeepMetadata(t *testing.T) {
	v := newVolume(t, `mkdir d; echo x >d/f; ln d/f hard; ln -s /etc/passwd link; mkfifo pipe; truncate -s 1M sparse; touch "$(printf '\377')"
		chown -hR 999:100000 . || true; chmod 4750 d/f; chmod 2770 .; touch -hd 2001-01-01 d link`, "")
	must(t, unix.Setxattr(filepath.Join(v.Image.Name(), "d"), "user.a", []byte("b"), 0))
	const describe = `stat -c '%a %u:%g' .; stat -c %b sparse; cat hard; find * -printf '%p %y %m %U:%G %n %l %Ts\n' | sort`
	var clients errgroup.Group
	for range 8 {
		clients.Go(v.Prepare)
	}
	must(t, clients.Wait())
	if got, want := shell(t, v.Dir, describe+"; ls -A"), shell(t, v.Image.Name(), describe+"; ls -A"); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
	_, err := unix.Getxattr(filepath.Join(v.Dir, "d"), "user.a", nil)
	must(t, err)
}

func TestPrepare(t *testing.T) {
	for name, c := range map[string]struct {
		before, subPath, want string
		noCopy                bool
	}{
		"new":                  {before: "mkdir lost+found", want: "a:1 b:1"},
		"in use":               {before: "printf 22 >a", want: "a:2"},
		"no copy":              {before: "mkdir lost+found", noCopy: true},
		"crash during copy":    {before: "mkdir " + partialDir + "; touch " + partialDir + "/a " + lockFile, want: "a:1 b:1"},
		"crash during publish": {before: "mkdir " + completeDir + "; printf 1 | tee a " + completeDir + "/b", want: "a:1 b:1"},
		"crash before unlock":  {before: "printf 1 | tee a b " + lockFile, want: "a:1 b:1"},
		"sub-path":             {before: "touch c", subPath: "x/y", want: "c:0 x x/y x/y/a:1 x/y/b:1"},
		"absolute symlink":     {before: "mkdir tmp; ln -s /../tmp x", subPath: "x", want: "tmp tmp/a:1 tmp/b:1 x"},
	} {
		t.Run(name, func(t *testing.T) {
			v := newVolume(t, "printf 1 | tee a b", c.before)
			v.SubPath, v.NoCopy = c.subPath, c.noCopy
			must(t, v.Prepare())
			files := strings.Fields(shell(t, v.Dir, `find . -type f -printf '%P:%s ' -o -printf '%P '`))
			slices.Sort(files)
			if got := strings.Join(files, " "); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
}

func TestSubPathCannotEscape(t *testing.T) {
	outside := t.TempDir()
	v := newVolume(t, "touch a", "ln -s "+outside+" out")
	v.SubPath = "out/x"
	if err := v.Prepare(); err == nil || shell(t, outside, "ls -A") != "" {
		t.Errorf("Prepare followed a symlink out of the volume (error: %v)", err)
	}
}
