package apply

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewEditCommand returns the "argon edit" command.
func NewEditCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use:   "edit KIND NAME",
		Short: "Edit a resource as YAML",
		Long: `Opens a resource in $VISUAL, $EDITOR or vi, and saves the changes. A deleted
field is reset, except that secrets and the values that Argon chose are kept.
KIND is one of
` + standardKindList(),
		Example:           "  argon edit network office",
		Args:              command.Takes("KIND", "NAME"),
		ValidArgsFunction: cobra.FixedCompletions(standardKinds(), cobra.ShellCompDirectiveNoFileComp),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			kind, err := standardKind(args[0])
			if err != nil {
				return err
			}
			res, err := c.Resources.GetResource(ctx, &argonv1.GetResourceRequest{Kind: kind, Name: args[1]})
			if err != nil {
				return err
			}
			return edit(ctx, sess, c, schema.Unwrap(res.GetResource()))
		}),
	}
}

func standardKinds() []string { return slices.Sorted(maps.Keys(apply.StandardKinds())) }

func standardKindList() string {
	return strings.Join(output.Wrap(strings.Join(standardKinds(), ", ")+".", output.HelpWidth), "\n")
}

// standardKind returns the API's name for a kind of document.
func standardKind(name string) (string, error) {
	if kind := cmp.Or(apply.StandardKinds()[name], name); schema.Kind(kind) != nil {
		return kind, nil
	}
	return "", fmt.Errorf("unsupported kind %q (want one of %s)", name, strings.Join(standardKinds(), ", "))
}

func edit(ctx context.Context, sess *session.Session, c *client.Client, r schema.Object) error {
	before, err := apply.Encode(r, apply.Directives{})
	if err != nil {
		return fmt.Errorf("%w: use `argon %s set`", err, schema.KindOf(r))
	}
	file, err := os.CreateTemp("", "argon-edit-*.yaml")
	if err != nil {
		return err
	}
	_, err = file.Write(before)
	if err = errors.Join(err, file.Close()); err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	switch after, err := runEditor(file.Name()); {
	case err != nil:
		return fmt.Errorf("edit %s: %w", file.Name(), err)
	case bytes.Equal(after, before):
		fmt.Fprintln(sess.Out, "nothing to change")
	default:
		if err := replace(ctx, sess, c, r, &argonv1.ManifestFile{Name: file.Name(), Content: after}); err != nil {
			fmt.Fprintln(sess.Err, "your changes are kept in", file.Name())
			return err
		}
	}
	return os.Remove(file.Name())
}

// runEditor returns the edited contents of a file. It takes no context, because editors use Ctrl-C themselves.
func runEditor(path string) ([]byte, error) {
	editor := cmp.Or(os.Getenv("VISUAL"), os.Getenv("EDITOR"), "vi")
	cmd := exec.Command("sh", "-c", editor+` "$1"`, "sh", path)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("run %s: %w", editor, err)
	}
	return os.ReadFile(path)
}

func replace(
	ctx context.Context, sess *session.Session, c *client.Client, old schema.Object, file *argonv1.ManifestFile,
) error {
	documents, err := apply.Parse([]*argonv1.ManifestFile{file}, false)
	if err != nil {
		return err
	}
	if len(documents) > 1 {
		return fmt.Errorf("%s has several documents: use `argon apply` for them", file.GetName())
	}
	req, err := documents[0].Replacement(old)
	if err != nil {
		return err
	}
	res, err := c.Resources.UpdateResource(ctx, req)
	if err != nil {
		return err
	}
	sess.Warn(res.GetWarnings())
	reportPendingRestart(sess, documents[0].String(), res.GetPendingRestart())
	if now := schema.Unwrap(res.GetResource()); schema.EqualAt(old, now, "meta.last_change") {
		fmt.Fprintln(sess.Out, documents[0], "unchanged: the edit has no effect")
		return nil
	}
	fmt.Fprintln(sess.Out, documents[0], "updated")
	return nil
}
