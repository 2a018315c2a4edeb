package rpc

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

// TestReasonsHaveCodes: each reason that the schema has stands in the table once.
func TestReasonsHaveCodes(t *testing.T) {
	for number, name := range argonv1.ErrorReason_name {
		n := 0
		for _, r := range reasons {
			if r.reason == argonv1.ErrorReason(number) {
				n++
			}
		}
		if want := min(int(number), 1); n != want {
			t.Errorf("%s has %d codes, want %d", name, n, want)
		}
	}
}

// TestErrorsHaveReasons: the API's errors are made where they get a reason, and
// nowhere else.
func TestErrorsHaveReasons(t *testing.T) {
	files, err := fs.Glob(os.DirFS("."), "*.go")
	if err != nil {
		t.Fatal(err)
	}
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
			if s, ok := n.(*ast.SelectorExpr); ok && s.Sel.Name == "NewError" {
				t.Errorf("%s: an error without a reason: use failure", set.Position(n.Pos()))
			}
			return true
		})
	}
}

// TestReasonsArrive: callers see the reason of whatever a handler returns, and what
// it is about.
func TestReasonsArrive(t *testing.T) {
	w := newWorld(t)
	w.must(w.parts.Store.Machines.Create(t.Context(), &argonv1.Machine{
		Meta: &argonv1.Meta{Id: "R", Name: "web"}, Run: &argonv1.MachineRun{Desired: argonv1.DesiredState_DESIRED_STATE_RUNNING},
	}))
	_, none := call(t, w.machines.GetMachine, &argonv1.GetMachineRequest{Name: "mail"})
	_, runs := call(t, w.machines.RemoveMachine, &argonv1.RemoveMachineRequest{Name: "web"})
	_, makesNoSense := call(t, w.machines.CreateMachine, &argonv1.CreateMachineRequest{Name: "-"})
	images, err := w.as(serverB).images.FetchImage(t.Context(), connect.NewRequest(&argonv1.FetchImageRequest{Id: "none"}))
	w.must(err)
	for images.Receive() {
		t.Error("an image that there is not")
	}
	defer images.Close()
	for _, tt := range []struct {
		err        error
		reason     argonv1.ErrorReason
		kind, name string
	}{
		{none, reasonNotFound, "machine", "mail"},
		{runs, reasonRunning, "machine", "web"},
		{makesNoSense, reasonInvalid, "", ""},
		{images.Err(), reasonNotFound, "image", "none"},
	} {
		got := client.DetailOf(tt.err)
		if got.GetReason() != tt.reason || got.GetKind() != tt.kind || got.GetName() != tt.name || connect.CodeOf(tt.err) != codeOf(tt.reason) {
			t.Errorf("%v: %v, want %v about %s %s", tt.err, got, tt.reason, tt.kind, tt.name)
		}
	}
}
