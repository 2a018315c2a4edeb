// Command docgen generates the reference documentation. It is a build tool and is not part of the
// argon binary.
//
// Usage:
//
//	docgen reference SCHEMA DIR   write the references of the CLI and the API into the tree at DIR
//	docgen man DIR                write one man page per command to DIR
//
// SCHEMA is a FileDescriptorSet with source information, as "buf build" writes it. The output
// depends only on the source tree: it contains no dates, versions or host details.
package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/internal/cli"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "docgen:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	root := cli.NewRoot(&session.Session{})
	switch {
	case len(args) == 2 && args[0] == "man":
		return writeFiles(args[1], manPages(root))
	case len(args) == 3 && args[0] == "reference":
		files, err := readSchema(args[1])
		if err != nil {
			return fmt.Errorf("read schema: %w", err)
		}
		return writeFiles(args[2], map[string]string{
			"docs/reference/cli.md":             cliReference(root),
			"docs/reference/api.md":             apiReference(files),
			"docs/reference/openapi.yaml":       openAPI(files),
			"api/schema/comments/comments.json": resourceComments(files),
		})
	}
	return errors.New("usage: docgen reference SCHEMA DIR | docgen man DIR")
}

func writeFiles(dir string, files map[string]string) error {
	for name, text := range files {
		if err := os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return nil
}

// subcommands returns the commands directly below cmd that its help lists, sorted by name.
func subcommands(cmd *cobra.Command) []*cobra.Command {
	var list []*cobra.Command
	for _, c := range cmd.Commands() {
		if c.IsAvailableCommand() {
			list = append(list, c)
		}
	}
	return list
}

// allCommands returns cmd and all visible commands below it, depth first.
func allCommands(cmd *cobra.Command) []*cobra.Command {
	list := []*cobra.Command{cmd}
	for _, c := range subcommands(cmd) {
		list = append(list, allCommands(c)...)
	}
	return list
}
