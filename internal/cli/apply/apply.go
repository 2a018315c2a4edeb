package apply

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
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
		SuggestFor: []string{"compose"},
		Use:        "apply -f FILE|DIR|-",
		Short:      "Create and update resources from YAML or Compose files",
		Long: `Creates the resources that YAML files describe, and updates those that differ.
Applying the same files again changes nothing.

A document is an API create request with a kind, which is one of
` + kindList() + `
Omitted fields keep their values. All files are checked before any change is
made, but the server can still refuse a value, such as a size. In a directory,
the files that end in .yaml or .yml are read.

Docker Compose files are converted to apps, networks, volumes and secrets, with
a warning for each difference from Docker. In a directory that has a file such
as compose.yaml, only that file and its override file are read.

Nothing is removed without --prune. With it, the resources that match --selector
and are not in the files are listed and, after confirmation, removed with their
data. Deletion protection is respected. For a Compose project, --prune without
--selector removes what the project no longer defines, but keeps its data.`,
		Example: `  argon apply -f shop.yaml --dry-run    # only print the changes
  argon apply -f shop.yaml
  argon apply -f compose.yaml
  argon apply -f ./site --prune --selector stack=shop`,
		Args: command.NoArgs,
	}
	in.addFlags(cmd)
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "print the changes without making them")
	cmd.Flags().BoolVar(&force, "force", false, "allow --prune to remove running machines and apps")
	yes.Add(cmd)
	wait.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		req, err := in.request(ctx, sess, c)
		if err != nil {
			return err
		}
		plan, err := printPlan(ctx, sess, c, req)
		if err != nil {
			return err
		}
		if len(plan.GetSteps())+len(plan.GetRemovals()) == 0 {
			fmt.Fprintln(sess.Out, "nothing to change")
		}
		if dryRun { // Otherwise each step prints its own warnings.
			for _, s := range plan.GetSteps() {
				sess.Warn(s.GetWarnings())
			}
			return nil
		}
		if err := confirmRemovals(ctx, sess, plan.GetRemovals(), force, yes); err != nil {
			return err
		}
		var early, late []*argonv1.PruneStep
		for _, r := range plan.GetRemovals() {
			if r.GetBeforeSteps() {
				early = append(early, r)
			} else {
				late = append(late, r)
			}
		}
		pruneEarly := func() error { return prune(ctx, sess, c, req, early, force, yes) }
		if err := Execute(ctx, sess, c, req.GetFiles(), plan, in.seeds, wait, pruneEarly); err != nil {
			return err
		}
		return prune(ctx, sess, c, req, late, force, yes)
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
			req, err := in.request(ctx, sess, c)
			if err != nil {
				return err
			}
			plan, err = printPlan(ctx, sess, c, req)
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
	source
	cmd      *cobra.Command
	prune    bool
	selector map[string]string
	pull     argonv1.PullPolicy
	seeds    []compose.Seed // set by request
}

func (in *input) addFlags(cmd *cobra.Command) {
	in.source.addFlags(cmd)
	cmd.Flags().BoolVar(&in.prune, "prune", false,
		"remove resources that match --selector, or belong to the Compose project, and are not in the files")
	cmd.Flags().StringToStringVarP(&in.selector, "selector", "l", nil, "prune only resources with the label `KEY=VALUE` (repeatable)")
	imagecmd.AddPullFlag(cmd, &in.pull)
	in.cmd = cmd
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case len(in.paths) == 0:
			return command.Usagef(cmd, "specify the files with -f FILE")
		case !in.prune && len(in.selector) > 0:
			return command.Usagef(cmd, "--selector requires --prune")
		}
		return nil
	}
}

// request reads the files, and converts any Compose project among them.
func (in *input) request(ctx context.Context, sess *session.Session, c *client.Client) (*argonv1.PlanApplyRequest, error) {
	files, project, err := in.read(sess)
	if err != nil {
		return nil, err
	}
	req := &argonv1.PlanApplyRequest{Pull: in.pull, Files: files, PruneSelector: in.selector}
	if project != nil {
		project.Seed = func(s compose.Seed) { in.seeds = append(in.seeds, s) }
		if project.ExternalShares, err = client.List[*argonv1.ExternalShare](ctx, c, "", nil); err != nil {
			return nil, err
		}
		converted, err := compose.Convert(ctx, *project)
		if err != nil {
			return nil, err
		}
		sess.Warn(converted.GetWarnings())
		req.Files = append(req.Files, converted.GetManifest())
		if in.prune && len(in.selector) == 0 {
			req.PruneSelector, req.KeepData = converted.GetSelector(), true
		}
	}
	if in.prune && len(req.GetPruneSelector()) == 0 {
		return nil, command.Usagef(in.cmd, "--prune requires --selector KEY=VALUE")
	}
	return req, nil
}

// printPlan asks the server which changes a request would cause, and prints those changes.
func printPlan(
	ctx context.Context, sess *session.Session, c *client.Client, req *argonv1.PlanApplyRequest,
) (*argonv1.PlanApplyResponse, error) {
	plan, err := planWithArchives(ctx, c, req)
	if err != nil {
		return nil, confirm.ExplainProtection(err)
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
	return plan, nil
}

// title returns the kind and name of a resource, such as "machine web".
func title(r *argonv1.ResourceRef) string { return r.GetKind() + " " + r.GetName() }
