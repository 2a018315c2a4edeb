package identity

import (
	"errors"
	"os"
	"testing"
	"time"
)

// TestResumeStaged interrupts the replacement of an identity after each step.
func TestResumeStaged(t *testing.T) {
	old := map[string]string{"ca.pem": "old", "etcd": "old", "server.json": "old"}
	staged := map[string]string{"ca.pem": "new", "succession.pem": "new", "server.json": "new"}
	fresh := func() Dir {
		d := Dir(t.TempDir())
		for name, content := range old {
			if err := d.Write(name, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.Mkdir(d.committedDir(), 0o700); err != nil {
			t.Fatal(err)
		}
		for name, content := range staged {
			if err := Dir(d.committedDir()).Write(name, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := Dir(d.committedDir()).Write("kept", []byte("before"), 0o600); err != nil {
			t.Fatal(err)
		}
		return d
	}
	// Each step simulates a state that a crash can leave. In the earlier states, only some of the
	// old files have been moved away. In the later states, all old files are gone and some new
	// files are in place.
	steps := []func(Dir){
		func(Dir) {},
		func(d Dir) { d.move(t, "etcd", "before/etcd") },
		func(d Dir) {
			for name := range old {
				d.move(t, name, "before/"+name)
			}
		},
		func(d Dir) {
			for name := range old {
				d.move(t, name, "before/"+name)
			}
			if err := d.Write("settling/cleared", nil, 0o600); err != nil {
				t.Fatal(err)
			}
			d.move(t, "settling/succession.pem", "succession.pem")
		},
	}
	for i, step := range steps {
		d := fresh()
		if err := os.Mkdir(d.Path("before"), 0o700); err != nil {
			t.Fatal(err)
		}
		step(d)
		if err := d.ResumeStaged(); err != nil {
			t.Fatal(err)
		}
		for name := range staged {
			if b, err := os.ReadFile(d.Path(name)); err != nil || string(b) != "new" {
				t.Errorf("step %d: %s is %q: %v", i, name, b, err)
			}
		}
		for name := range old {
			if b, err := os.ReadFile(d.Path("before/" + name)); err != nil || string(b) != "old" {
				t.Errorf("step %d: backup of %s is %q: %v", i, name, b, err)
			}
		}
		if Exists(d.Path("etcd")) || Exists(d.committedDir()) {
			t.Errorf("step %d: old or staged files remain", i)
		}
	}
}

func (d Dir) move(t *testing.T, from, to string) {
	t.Helper()
	if err := os.Rename(d.Path(from), d.Path(to)); err != nil {
		t.Fatal(err)
	}
}

func TestCommitStagedKeepsEveryIdentityOfOneSecond(t *testing.T) {
	d, now, kept := Dir(t.TempDir()), time.Now(), map[string]string{}
	for _, content := range []string{"first", "second", "third"} {
		staged := Dir(d.Path("staged"))
		if err := errors.Join(os.Mkdir(string(staged), 0o700), staged.Write("ca.pem", []byte(content), 0o600)); err != nil {
			t.Fatal(err)
		}
		dir, err := d.CommitStaged(staged, now)
		if err != nil {
			t.Fatal(err)
		}
		old, _ := os.ReadFile(Dir(dir).Path("ca.pem"))
		kept[content] = string(old)
	}
	if kept["second"] != "first" || kept["third"] != "second" {
		t.Errorf("the identities were kept as %v", kept)
	}
}
