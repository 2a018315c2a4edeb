package rpc

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

// API errors are created only by constructors that attach a reason code.
func TestErrorsHaveReasons(t *testing.T) {
	files, err := fs.Glob(os.DirFS("."), "*.go")
	if err != nil {
		t.Fatal(err)
	}
	files = append(files, operationFiles(t)...)
	files = slices.DeleteFunc(files, func(f string) bool { return strings.HasSuffix(f, "_test.go") || f == "errors.go" })
	if len(files) < 20 {
		t.Fatalf("read only %v", files)
	}
	set := token.NewFileSet()
	for _, name := range files {
		file, err := parser.ParseFile(set, name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			if s, ok := n.(*ast.SelectorExpr); ok && s.Sel.Name == "NewError" && types.ExprString(s.X) != "resource" {
				t.Errorf("%s: an error without a reason: use resource.Errorf", set.Position(n.Pos()))
			}
			return true
		})
	}
}

// Callers receive the reason code and the affected resource of any error that a handler returns.
func TestErrorDetailsReachCallers(t *testing.T) {
	w := newFixture(t)
	w.must(w.env.Store.Machines.Create(t.Context(), &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: "R", Name: "web"}, Run: &catalogv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}))
	_, none := client.Get[*argonv1.Machine](t.Context(), w.client, "mail")
	_, runs := w.remove(&argonv1.DeleteResourceRequest{Kind: "machine", Name: "web"})
	_, makesNoSense := w.create(&argonv1.Machine{Meta: &argonv1.Meta{Name: "-"}, Spec: &argonv1.MachineSpec{}})
	images, err := w.as(serverB).peer.FetchImage(t.Context(), &peerv1.FetchImageRequest{Id: "none"})
	w.must(err)
	for images.Receive() {
		t.Error("received data for a missing image")
	}
	defer images.Close()
	for _, tt := range []struct {
		err        error
		reason     argonv1.ErrorReason
		kind, name string
	}{
		{none, resource.ReasonNotFound, "machine", "mail"},
		{runs, resource.ReasonRunning, "machine", "web"},
		{makesNoSense, resource.ReasonInvalid, "", ""},
		{images.Err(), resource.ReasonNotFound, "image", "none"},
	} {
		got := client.DetailOf(tt.err)
		if got.GetReason() != tt.reason || got.GetKind() != tt.kind || got.GetName() != tt.name || connect.CodeOf(tt.err) != errcode.FromReason(tt.reason) {
			t.Errorf("%v: %v, want %v about %s %s", tt.err, got, tt.reason, tt.kind, tt.name)
		}
	}
}

// operationFiles lists the source files of the operation packages, without tests and test support.
func operationFiles(t *testing.T) []string {
	t.Helper()
	base, _ := filepath.Glob("../resource/*.go") // the patterns are valid
	nouns, _ := filepath.Glob("../resource/*/*.go")
	if len(base) == 0 || len(nouns) == 0 {
		t.Fatal("found no operation packages")
	}
	return slices.DeleteFunc(append(base, nouns...), func(f string) bool {
		return strings.HasSuffix(f, "_test.go") || strings.Contains(f, "/resourcetest/")
	})
}

func TestOperationsDoNotImportTransport(t *testing.T) {
	for _, name := range operationFiles(t) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.ImportsOnly)
		if err != nil {
			t.Fatal(err)
		}
		for _, spec := range file.Imports {
			if strings.Contains(name, "/tasks/") && strings.HasSuffix(spec.Path.Value, `/argonv1connect"`) {
				continue // A task records the name of its procedure.
			}
			if path := spec.Path.Value; strings.Contains(path, "connect") || strings.HasPrefix(path, `"net/http`) {
				t.Errorf("%s imports %s", name, path)
			}
		}
	}
}
