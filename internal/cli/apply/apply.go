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

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon apply" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var in input
	var dryRun, force bool
	var yes confirm.Flag
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use:   "apply -f FILE|DIR|-",
		Short: "Create and update resources from YAML files",
		Long: `Creates the resources that YAML files describe, and updates those that differ.
Applying the same files again changes nothing.

A document is an API create request with a kind, which is one of
` + kindList() + `
Omitted fields keep their values. All files are checked before any change is
made, but the server can still refuse a value, such as a size. In a directory,
the files that end in .yaml or .yml are read.

Nothing is removed without --prune. With it, the volumes, shares, machines and
apps that match --selector and are not in the files are listed and, after
confirmation, removed with their data. Deletion protection is respected.`,
		Example: `  argon apply -f shop.yaml --dry-run    # only print the changes
  argon apply -f shop.yaml
  argon apply -f ./site --prune --selector stack=shop`,
		Args: command.NoArgs,
	}
	in.addFlags(cmd)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the changes without making them")
	cmd.Flags().BoolVar(&force, "force", false, "allow --prune to remove running machines and apps")
	yes.Add(cmd)
	wait.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		files, plan, err := in.plan(ctx, sess, c)
		if err != nil {
			return err
		}
		if len(plan.GetSteps())+len(plan.GetRemovals()) == 0 {
			fmt.Fprintln(sess.Out, "nothing to change")
		}
		if dryRun {
			return nil
		}
		if err := confirmRemovals(ctx, sess, plan.GetRemovals(), force, yes); err != nil {
			return err
		}
		if err := Execute(ctx, sess, c, files, plan, wait); err != nil {
			return err
		}
		return prune(ctx, sess, c, &argonv1.PruneRequest{Files: files, Selector: in.selector, Force: force}, plan.GetRemovals(), yes)
	})
	return cmd
}

// The exit codes of "argon diff" are those of diff(1).
const (
	exitDifferent = 1
	exitTrouble   = 2
)

// NewDiffCommand returns the "argon diff" command.
func NewDiffCommand(sess *session.Session) *cobra.Command {
	var in input
	cmd := &cobra.Command{
		Use:   "diff -f FILE|DIR|-",
		Short: "Compare YAML files with the cluster",
		Long: `Prints the changes that "argon apply" would make, one resource per line.

The exit status is 0 if there are no differences, 1 if there are differences,
and 2 if the comparison failed.`,
		Example: `  argon diff -f shop.yaml
  argon diff -f ./site --prune --selector stack=shop`,
		Args: command.NoArgs,
	}
	in.addFlags(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		var plan *argonv1.PlanApplyResponse
		err := sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) (err error) {
			_, plan, err = in.plan(ctx, sess, c)
			return err
		})(cmd, args)
		switch {
		case err != nil:
			sess.PrintError(err)
			return &command.ExitError{Code: exitTrouble}
		case len(plan.GetSteps())+len(plan.GetRemovals()) > 0:
			return &command.ExitError{Code: exitDifferent}
		}
		return nil
	}
	return cmd
}

// input holds the flags that `argon apply` and `argon diff` share.
type input struct {
	paths    []string
	prune    bool
	selector map[string]string
	pull     argonv1.PullPolicy
}

func (in *input) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringArrayVarP(&in.paths, "file", "f", nil, "read documents from `FILE|DIR`, or - for standard input (repeatable)")
	cmd.Flags().BoolVar(&in.prune, "prune", false, "remove resources that match --selector and are not in the files")
	cmd.Flags().StringToStringVarP(&in.selector, "selector", "l", nil, "prune only resources with the label `KEY=VALUE` (repeatable)")
	imagecmd.AddPullFlag(cmd, &in.pull)
	completion.Files(cmd, "file")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case len(in.paths) == 0:
			return command.Usagef(cmd, "specify the files with -f FILE")
		case in.prune && len(in.selector) == 0:
			return command.Usagef(cmd, "--prune requires --selector KEY=VALUE")
		case !in.prune && len(in.selector) > 0:
			return command.Usagef(cmd, "--selector requires --prune")
		}
		return nil
	}
}

// plan reads the manifest files, asks the server which changes they would cause, and prints those
// changes.
func (in *input) plan(ctx context.Context, sess *session.Session, c *client.Client) ([]*argonv1.ManifestFile, *argonv1.PlanApplyResponse, error) {
	files, err := readFiles(sess, in.paths)
	if err != nil {
		return nil, nil, err
	}
	plan, err := planWithArchives(ctx, c, &argonv1.PlanApplyRequest{Pull: in.pull, Files: files, PruneSelector: in.selector})
	if err != nil {
		return nil, nil, confirm.ExplainProtection(err)
	}
	sess.Warn(plan.GetWarnings())
	for _, s := range plan.GetSteps() {
		fmt.Fprintln(sess.Out, s.GetSummary())
	}
	for _, r := range plan.GetRemovals() {
		volumes := ""
		if len(r.GetVolumes()) > 0 {
			volumes = ", with volume " + strings.Join(r.GetVolumes(), ", ")
		}
		fmt.Fprintf(sess.Out, "%s: remove%s\n", title(r.GetResource()), volumes)
	}
	return files, plan, nil
}

// title returns the kind and name of a resource, such as "machine web".
func title(r *argonv1.ResourceRef) string { return r.GetKind() + " " + r.GetName() }

// readFiles reads the named files and directories. The error lists every unreadable file.
func readFiles(sess *session.Session, paths []string) (files []*argonv1.ManifestFile, err error) {
	names, err := filesIn(paths)
	if err != nil {
		return nil, err
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("no YAML files in %s", strings.Join(paths, ", "))
	}
	var problems []string
	for _, name := range names {
		var data []byte
		var failed error
		if name == "-" {
			name = "standard input"
			data, failed = io.ReadAll(sess.In)
		} else {
			data, failed = os.ReadFile(name)
		}
		if failed != nil {
			problems = append(problems, fmt.Sprintf("read %s: %v", name, failed))
		}
		files = append(files, &argonv1.ManifestFile{Name: name, Content: data})
	}
	if len(problems) > 0 {
		return nil, errors.New(strings.Join(problems, "; "))
	}
	return files, nil
}

// filesIn expands paths to files, replacing each directory with its YAML files.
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
			entries, err := os.ReadDir(path) // sorted by name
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
