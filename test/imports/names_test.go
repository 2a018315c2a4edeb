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
	const lookup = `catalog\.Named\(&[\w.()]+\.(Machines|Apps|Volumes|Images|Secrets|Networks|Checkpoints),`
	exempt := []string{
		"internal/resource/", "internal/controller/backupjob/", "internal/share/sharerecord/", // Callers select the project.
		"internal/agent/cephclient/", "internal/controller/cephstore/", // The keys of stores are in the default project.
	}
	for name, found := range matchesOutside(t, lookup, exempt...) {
		t.Errorf("%s: %s ...) needs a project: use catalog.NamedIn", name, found)
	}
}

// The catalog refuses every other way to write the spec of a resource (docs/decisions/0116).
func TestOnlyTheWritePathWritesSpecs(t *testing.T) {
	const bypass = `\.(Create|Put)Unchecked\b|\.(Networks|Firewall|FloatingIPs|Notifiers)\.(Create|Put)\(ctx`
	for name, found := range matchesOutside(t, bypass, "internal/resource/standard/") {
		t.Errorf("%s: %s bypasses the rules of the kind: use standard.Write", name, found)
	}
}

func TestHTTPClientsLimitResponseHeaders(t *testing.T) {
	for name := range matchesOutside(t, `http\.Transport\{`, "internal/cli/") {
		source, err := os.ReadFile(filepath.Join(root, name))
		if err != nil || !strings.Contains(string(source), "MaxResponseHeaderBytes") {
			t.Errorf("%s: set MaxResponseHeaderBytes to httplimit.ResponseHeaderBytes (%v)", name, err)
		}
	}
}

// matchesOutside returns the first match of a pattern in each source file below internal. It skips the tests and the
// exempt directories.
func matchesOutside(t *testing.T, pattern string, exempt ...string) map[string][]byte {
	re, matches := regexp.MustCompile(pattern), map[string][]byte{}
	err := fs.WalkDir(os.DirFS(root), "internal", func(name string, _ fs.DirEntry, err error) error {
		isExempt := slices.ContainsFunc(exempt, func(dir string) bool { return strings.HasPrefix(name, dir) })
		if err != nil || path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") || isExempt {
			return err
		}
		source, err := os.ReadFile(filepath.Join(root, name))
		if found := re.Find(source); found != nil {
			matches[name] = found
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return matches
}
