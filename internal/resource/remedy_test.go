package resource

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
)

// adviceSources are the path prefixes of the code that builds warnings, advice and README text. Only
// those texts may name a command.
var adviceSources = []string{
	"apiview/", "scope.go", "clusters/balance.go", "clusters/client.go", "clusters/upgrade.go",
	"machines/verbs.go", "servers/disk_add.go", "support/bundle.go",
}

// TestErrorsNameNoCommand checks that no string in the operations or their handlers mentions a CLI
// command. The files listed in adviceSources are allowed to mention commands in advice to the user.
// In those files, the test checks only the arguments of error constructors.
func TestErrorsNameNoCommand(t *testing.T) {
	command := regexp.MustCompile(`\bargon [a-z%]`)
	constructors := []string{"Errorf", "Invalidf", "New", "NewError", "WithMessage"}
	files, checked := token.NewFileSet(), 0
	check := func(n ast.Node) bool {
		if lit, ok := n.(*ast.BasicLit); ok && command.MatchString(lit.Value) {
			t.Errorf("%s: %s names a command: attach a remedy instead", files.Position(lit.Pos()), lit.Value)
		}
		return true
	}
	checkConstructors := func(n ast.Node) bool {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			return true
		}
		name := call.Fun
		if selector, ok := name.(*ast.SelectorExpr); ok {
			name = selector.Sel
		}
		if id, ok := name.(*ast.Ident); ok && slices.Contains(constructors, id.Name) {
			ast.Inspect(call, check)
			return false
		}
		return true
	}
	for _, root := range []string{".", "../rpc"} {
		err := filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			checked++
			if slices.ContainsFunc(adviceSources, func(prefix string) bool { return strings.HasPrefix(filepath.ToSlash(path), prefix) }) {
				ast.Inspect(file, checkConstructors)
			} else {
				ast.Inspect(file, check)
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	if checked < 100 {
		t.Errorf("checked only %d files", checked)
	}
}

func TestRemediesSurviveWrapping(t *testing.T) {
	cause := NotFound("volume", "db")
	for name, err := range map[string]error{
		"fmt.Errorf":   fmt.Errorf("attach: %w", cause),
		"Errorf":       Errorf(ReasonInvalid, "attach: %w", cause),
		"WithRemedies": errors.Join(fs.ErrClosed, WithRemedies(fs.ErrInvalid, Remedy(ActionList, "volume", ""))),
	} {
		if got := RemediesOf(err); len(got) != 1 || got[0].GetAction() != ActionList || got[0].GetKind() != "volume" {
			t.Errorf("%s: got remedies %v, want one that lists volumes", name, got)
		}
	}
}

func TestRemediesForCause(t *testing.T) {
	for cause, want := range map[error]argonv1.RemedyAction{
		&fetch.NotAllowedError{}:   ActionAllowImport,
		catalog.ErrFull:            ActionShow,
		catalog.ErrNoCluster:       ActionCreate,
		record.ErrCPUPassthrough:   ActionUpdate,
		placement.ErrCPULevel:      ActionUpdate,
		hardware.ErrUnknownProfile: ActionList,
		image.ErrSingleDisk:        ActionImportMachine,
		image.ErrUnpackLimit:       ActionUpdate,
		volume.ErrForeignDisk:      ActionRestore,
	} {
		for _, err := range []error{fmt.Errorf("call: %w", cause), Invalidf("call: %w", cause)} {
			if got := RemediesOf(err); len(got) == 0 || got[0].GetAction() != want {
				t.Errorf("%v: got remedies %v, want %v", err, got, want)
			}
		}
	}
	if got := RemediesOf(image.ErrNotImage); got != nil {
		t.Errorf("got remedies %v, want none", got)
	}
}
