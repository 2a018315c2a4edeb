package apply

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/control/apply"
)

// NewCommand returns the "argon apply" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var paths []string
	var dryRun bool
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "apply -f FILE|DIR|-",
		Short: "Have what files say: networks, volumes, apps, machines",
		Long: `Makes what YAML files have and the cluster has not, and changes what is not as
they say. Done again, it changes nothing. It removes nothing.

A document is a request of the API with its kind, which is one of
` + strings.Join(apply.Kinds, ", ") + `.
What it does not say stays as it is. All files are checked before anything is
done. Of a directory, those are read that end in .yaml or .yml.`,
		Example: `  argon apply -f shop.yaml --dry-run    # only say what would change
  argon apply -f shop.yaml
  argon apply -f ./site`,
		Args: command.NoArgs,
	}
	cmd.Flags().StringArrayVarP(&paths, "file", "f", nil, "read this `FILE|DIR`; -: standard input; repeated")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "say what would be made and changed, and do nothing")
	wait.Add(cmd)
	completion.Files(cmd, "file")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if len(paths) == 0 {
			return command.Usagef(cmd, "say what to apply: -f FILE")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		desired, err := readDocuments(sess, paths)
		if err != nil {
			return err
		}
		now, err := ReadState(ctx, c)
		if err != nil {
			return err
		}
		steps, err := now.Plan(desired)
		if err != nil {
			return err
		}
		sess.Warn(now.ignoredFields(desired))
		for _, s := range steps {
			fmt.Fprintln(sess.Out, s)
		}
		if len(steps) == 0 {
			fmt.Fprintln(sess.Out, "nothing to change")
		}
		if dryRun {
			return nil
		}
		return Execute(ctx, sess, c, desired, steps, wait)
	})
	return cmd
}

// readDocuments reads all files, and names all mistakes in them.
func readDocuments(sess *session.Session, paths []string) (list []*apply.Document, err error) {
	files, err := filesIn(paths)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		var data []byte
		var failed error
		if file == "-" {
			file = "standard input"
			data, failed = io.ReadAll(sess.In)
		} else {
			data, failed = os.ReadFile(file)
		}
		if failed != nil {
			err = errors.Join(err, fmt.Errorf("%s can't be read: %w", file, failed))
			continue
		}
		more, failed := apply.Read(file, data, cliflag.ParseBytes)
		list, err = append(list, more...), errors.Join(err, failed)
	}
	if err = errors.Join(err, apply.Sort(list)); err == nil && len(list) == 0 {
		err = fmt.Errorf("there is nothing in %s", strings.Join(paths, ", "))
	}
	return list, err
}

// filesIn are the files that are named, and those of directories.
func filesIn(paths []string) (files []string, err error) {
	for _, path := range paths {
		about, err := os.Stat(path)
		switch {
		case path == "-":
			files = append(files, path)
		case err != nil:
			return nil, err
		case !about.IsDir():
			files = append(files, path)
		default:
			entries, err := os.ReadDir(path) // in the order of their names
			if err != nil {
				return nil, err
			}
			for _, e := range entries {
				if !e.IsDir() && slices.Contains([]string{".yaml", ".yml"}, filepath.Ext(e.Name())) {
					files = append(files, filepath.Join(path, e.Name()))
				}
			}
		}
	}
	return files, nil
}
