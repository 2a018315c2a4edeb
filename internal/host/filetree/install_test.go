package filetree

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestInstall(t *testing.T) {
	dir := t.TempDir()
	for _, step := range []struct {
		name, change string
		// copies has words such as NAME=CONTENT. want lists all files in that form, without the names of saved files.
		copies, want string
		warnings     int
	}{
		{"first call", ": >a; echo own >c", "a=1 sub/b=1", "a=1 c=own sub/b=1", 0},
		{"changes are kept", "echo mine >a; rm sub/b", "a=1 sub/b=1", "a=mine c=own", 0},
		{"one source changes", "", "a=1 sub/b=2", "a=mine c=own sub/b=2", 0},
		{"both sides change", "", "a=2 sub/b=3", "saved=mine a=2 c=own sub/b=3", 1},
		{"a source is removed", "rm .argon-copies/a.*", "a=2", "a=2 c=own", 0},
		{"a source replaces the container's file", "", "a=2 c=1", "saved=own a=2 c=1", 1},
		{"the source of a changed file is removed", "rm .argon-copies/c.*; echo mine >c", "a=2", "a=2 c=mine", 1},
	} {
		sh := func(script string) string {
			out, err := exec.Command("sh", "-ec", "cd "+dir+"; "+script).CombinedOutput()
			if err != nil {
				t.Fatalf("%s: %v: %s", step.name, err, out)
			}
			return strings.Join(strings.Fields(string(out)), " ")
		}
		sh(step.change)
		warnings, err := Install(dir, parseCopies(step.copies), true)
		got := sh(`grep -r . | sed 's/^.argon-copies.*:/.saved:/' | LC_ALL=C sort | tr : = | tr -d .`)
		if err != nil || got != step.want || len(warnings) != step.warnings {
			t.Fatalf("%s: got %q with the warnings %q and the error %v, want %q", step.name, got, warnings, err, step.want)
		}
	}
}

func TestInstallBesideAnotherSource(t *testing.T) {
	dir, own, other := t.TempDir(), parseCopies("a=1"), parseCopies("b=1")
	other[0].Source = "other"
	for _, mode := range []os.FileMode{0o644, 0o755} {
		own[0].Mode = mode
		for _, copies := range [][]Copy{own, other} {
			if _, err := Install(dir, copies, true); err != nil {
				t.Fatal(err)
			}
		}
		if info, err := os.Stat(dir + "/a"); err != nil || info.Mode() != mode {
			t.Errorf("file of the first source: %v, %v, want the mode %v", info, err, mode)
		}
	}
}

func parseCopies(text string) (copies []Copy) {
	for word := range strings.FieldsSeq(text) {
		name, content, _ := strings.Cut(word, "=")
		copies = append(copies, Copy{name, []byte(content + "\n"), 0o644, uint32(os.Getuid()), uint32(os.Getgid()), "app"})
	}
	return copies
}

func TestInstallStaysInItsDirectory(t *testing.T) {
	for _, plant := range []string{
		"ln -s .. sub", "ln -s .. " + recordsDir, "mkdir sub; ln -s ../../victim sub/victim",
		"mkdir " + recordsDir + `; ln -s '{"Name": "../victim", "Source": "app"}' ` + recordsDir + "/record",
	} {
		outside := t.TempDir()
		setup := "cd " + outside + "; echo kept >victim; mkdir dir; cd dir; " + plant
		if out, err := exec.Command("sh", "-ec", setup).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		_, _ = Install(outside+"/dir", parseCopies("sub/victim=1"), true)
		entries, _ := os.ReadDir(outside)
		if got, _ := os.ReadFile(outside + "/victim"); string(got) != "kept\n" || len(entries) != 2 {
			t.Errorf("after %q: the victim has %q, beside %v", plant, got, entries)
		}
	}
}
