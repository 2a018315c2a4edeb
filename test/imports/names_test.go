package imports

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A name lookup without a project resolves in the default project. That is right in an API
// operation, whose state has the project of the call. In an agent or the controller, it would give a
// workload the default project's secret or volume of the same name (invariant A3).
func TestBackgroundLookupsNameAProject(t *testing.T) {
	lookup := regexp.MustCompile(`catalog\.Named\(&[\w.()]+\.(Machines|Apps|Volumes|Images|Secrets|Networks|Checkpoints),`)
	exempt := []string{
		"internal/resource/", "internal/controller/backupjob/", "internal/share/sharerecord/", // Callers select the project.
		"internal/agent/cephclient/", "internal/controller/cephstore/", // The keys of stores are in the default project.
	}
	err := fs.WalkDir(os.DirFS(root), "internal", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") || slices.ContainsFunc(exempt, func(dir string) bool { return strings.HasPrefix(name, dir) }) {
			return err
		}
		source, err := os.ReadFile(filepath.Join(root, name))
		if found := lookup.Find(source); found != nil {
			t.Errorf("%s: %s ...) needs a project: use catalog.NamedIn", name, found)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
