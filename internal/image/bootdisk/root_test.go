package bootdisk

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

func TestBuildRootYieldsNoCorruptFileSystem(t *testing.T) {
	for script, valid := range map[string]bool{
		"mkdir lost+found; echo a >a; ln a b":                             true,
		"mkfifo lost+found; mkdir z; ln lost+found z/a; ln lost+found zz": false,
	} {
		tree := t.TempDir()
		if out, err := exec.Command("sh", "-ec", "cd $0; "+script, tree).CombinedOutput(); err != nil {
			t.Fatal(err, string(out))
		}
		disk, err := os.Create(filepath.Join(t.TempDir(), "disk"))
		if err != nil {
			t.Fatal(err)
		}
		defer disk.Close()
		if err := BuildRoot(t.Context(), disk, tree, 0); err == nil {
			err = exec.Command("e2fsck", "-f", "-n", disk.Name()).Run()
			if err != nil {
				t.Errorf("%s: the file system is corrupt: %v", script, err)
			}
		} else if valid {
			t.Errorf("%s: %v", script, err)
		}
	}
}
