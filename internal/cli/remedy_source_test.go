package cli

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// commandsAllowed lists the files outside the CLI whose strings are allowed to mention an argon
// command. Those strings are not API errors or warnings.
var commandsAllowed = map[string]string{
	"agent/metrics/metrics.go":      "help text of a metric",
	"cluster/etcd/session.go":       "printed by `argon server` when it exits",
	"cluster/identity/directory.go": "printed by `argon server` when it exits",
	"cluster/recovery/recover.go":   "runs in the CLI's process",
	"cluster/recovery/rejoin.go":    "runs in the CLI's process",
	"cluster/secret/secret.go":      "input of a hash",
	"resource/support/bundle.go":    "README of the support bundle",
	"daemon/start.go":               "status line of the systemd unit",
	"host/install/encrypt.go":       "runs in the CLI's process",
	"host/install/install.go":       "runs in the CLI's process",
	"image/vmimport/ovf.go":         "runs in the CLI's process",
	"network/hostnic/hostnic.go":    "owner mark of a link",
	"share/hostmount/fstab.go":      "runs in the CLI's process",
	"network/layout/encrypted.go":   "owner mark of a link",
}

// Errors and warnings in server code must not mention CLI commands, because the API has other
// clients too. The server returns structured suggestions (Remedy messages) instead.
func TestServerCodeNamesNoCommands(t *testing.T) {
	words := []string{"help", "%"}
	for _, cmd := range testRoot().Commands() {
		words = append(append(words, cmd.Name()), cmd.Aliases...)
	}
	mention := regexp.MustCompile("`argon |\\bargon (" + strings.Join(words, "|") + `)\b`)
	unused := maps.Clone(commandsAllowed)
	err := fs.WalkDir(os.DirFS(".."), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || strings.HasPrefix(path, "cli/") || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("..", path), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok && mention.MatchString(literal.Value) {
				if delete(unused, path); commandsAllowed[path] == "" {
					t.Errorf("%s: %s names a command: use record.Hint or Error.Suggest with a remedy", path, literal.Value)
				}
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for path := range unused {
		t.Errorf("%s names no command: remove it from commandsAllowed", path)
	}
}
