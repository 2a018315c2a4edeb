// Package imports checks the module's import graph against the architecture. It parses import
// declarations and compiles nothing. Test files are exempt; build constraints are ignored.
package imports

import (
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const (
	module = "github.com/argon-cluster/argon/"
	root   = "../.."
)

// layers lists the folders of internal from top to bottom. A package may import only its own folder
// and the folders after it.
var layers = []string{
	"cli", "daemon", "rpc", "apply", "agent", "controller", "resource", "auth", "schedule",
	"app", "share", "backup", "image", "network", "hypervisor", "cluster", "volume", "catalog", "host",
}

func TestImportOrder(t *testing.T) {
	graph := readGraph(t)
	for _, pkg := range slices.Sorted(maps.Keys(graph)) {
		folder, ok := folderOf(pkg)
		if !ok {
			continue
		}
		if !slices.Contains(layers, folder) {
			t.Errorf("%s: folder %s is not in the list of layers", pkg, folder)
			continue
		}
		for _, imported := range graph[pkg] {
			if other, ok := folderOf(imported); ok && slices.Index(layers, other) < slices.Index(layers, folder) {
				t.Errorf("%s imports %s: %s must not depend on %s", pkg, imported, folder, other)
			}
		}
	}
}

// Other packages ask volume/driver what a store can do and what it needs.
func TestCephStaysBehindTheDriver(t *testing.T) {
	allowed := []string{
		"volume/driver", "agent/rbdimage", "resource/stores", "cli/store", "cli/disk", // the store itself
		"controller/subvolumes", "agent/app", "app/container/setup", "share/archive", // shares in CephFS
		"daemon", "rpc/backend", // composition
		"cluster/recovery", // It fences the clients of the lost cluster.
	}
	isCeph := func(pkg string) bool { return strings.Contains(pkg, "/ceph") }
	for pkg, imports := range readGraph(t) {
		i := slices.IndexFunc(imports, isCeph)
		if i >= 0 && !isCeph(pkg) && !slices.Contains(allowed, strings.TrimPrefix(pkg, "internal/")) {
			t.Errorf("%s imports %s: use volume/driver", pkg, imports[i])
		}
	}
}

func TestBinariesExcludeTestSupport(t *testing.T) {
	graph := readGraph(t)
	if len(graph["cmd/argon"]) == 0 {
		t.Fatal("found no imports of cmd/argon")
	}
	seen := map[string]bool{}
	var visit func(chain []string)
	visit = func(chain []string) {
		pkg := chain[len(chain)-1]
		if seen[pkg] {
			return
		}
		seen[pkg] = true
		if isTestSupport(pkg) {
			t.Errorf("test support is linked into a binary: %s", strings.Join(chain, " -> "))
			return
		}
		for _, imported := range graph[pkg] {
			visit(append(chain, imported))
		}
	}
	for _, pkg := range slices.Sorted(maps.Keys(graph)) {
		if path.Dir(pkg) == "cmd" {
			visit([]string{pkg})
		}
	}
}

// isTestSupport reports whether pkg is a fake, a simulation or a test helper, judging by its path.
func isTestSupport(pkg string) bool {
	for name := range strings.SplitSeq(pkg, "/") {
		switch {
		case name == "testing", name == "bench", name == "simfs", strings.HasPrefix(name, "fake"), strings.HasSuffix(name, "test"):
			return true
		case name == "sim" && !strings.HasPrefix(pkg, "internal/cli/"): // `argon sim` is a command
			return true
		}
	}
	return false
}

// folderOf returns the top-level folder of a package under internal.
func folderOf(pkg string) (folder string, ok bool) {
	rest, ok := strings.CutPrefix(pkg, "internal/")
	folder, _, _ = strings.Cut(rest, "/")
	return folder, ok
}

// readGraph returns the imports of each package. The module's own packages are named by their
// path relative to its root.
func readGraph(t *testing.T) map[string][]string {
	t.Helper()
	graph := map[string][]string{}
	for _, top := range []string{"api", "client", "cmd", "internal"} {
		err := fs.WalkDir(os.DirFS(root), top, func(name string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case entry.Name() == "testdata":
				return fs.SkipDir
			case path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
				return nil
			}
			file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(root, name), nil, parser.ImportsOnly)
			if err != nil {
				return err
			}
			imports := graph[path.Dir(name)]
			for _, spec := range file.Imports {
				imports = append(imports, strings.TrimPrefix(strings.Trim(spec.Path.Value, `"`), module))
			}
			slices.Sort(imports)
			graph[path.Dir(name)] = slices.Compact(imports)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return graph
}
