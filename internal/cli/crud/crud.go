// Package crud implements the commands create, ls, show, set and rm for the kinds that have the standard methods. The
// package of a noun supplies the help text, the flags of the spec and the columns. [PrintOne] and [PrintList] complete
// other commands that only print the result of a call.
package crud

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// Commands completes the commands of the kind R. Each method takes a command that has only its help text and the
// flags of the spec, and returns it.
type Commands[R schema.Object] struct {
	Session *session.Session
	Columns []output.Column[R]

	// The remaining fields are optional.

	// Details returns the fields that follow the columns in "show".
	Details func(R) []output.Column[R]
	// AfterShow and AfterList print more text below a table. They do not run for JSON or YAML.
	AfterShow func(R) error
	AfterList func(context.Context, *client.Client) error
	// Filters maps the flags of "ls" to the fields that must have their values.
	Filters map[string]string
	// Arrange filters and sorts the result of "ls".
	Arrange func(context.Context, *client.Client, []R) ([]R, error)
	// NameOf returns the name for the first argument of "create", which may also describe the spec.
	NameOf func(arg string) string
	// BeforeCreate completes the spec, or asks for confirmation.
	BeforeCreate func(context.Context, *client.Client, output.Format) error
	// AfterCreate gets the outcome of the request.
	AfterCreate func(error)
	// Loss describes what the removal of a resource destroys. If it is set, "rm" asks for confirmation.
	Loss func(name string) string
	// AwaitCreate, AwaitSet and AwaitRemoval wait until a recorded change has taken effect.
	AwaitCreate  func(context.Context, *client.Client, R) (R, error)
	AwaitSet     func(context.Context, *client.Client, R) (R, error)
	AwaitRemoval func(ctx context.Context, c *client.Client, name string) error
}

// Create completes "create NAME", or a command whose first argument is the name.
// The command's flags must be bound to spec.
func (k Commands[R]) Create(cmd *cobra.Command, spec proto.Message) *cobra.Command {
	if cmd.Use == "" {
		cmd.Use, cmd.Args = "create NAME", command.Takes("NAME")
	}
	format, meta := cliflag.AddFormat(cmd), &argonv1.Meta{}
	cliflag.AddLabels(cmd, &meta.Labels)
	cliflag.AddProtection(cmd, &meta.DeletionProtection)
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if k.BeforeCreate != nil {
			if err := k.BeforeCreate(ctx, c, *format); err != nil {
				return err
			}
		}
		if meta.Name = args[0]; k.NameOf != nil {
			meta.Name = k.NameOf(args[0])
		}
		progress := k.Session.StartProgress("creating " + args[0])
		created, warnings, err := client.Create(ctx, c, k.resource(meta, spec))
		progress.Stop()
		if k.AfterCreate != nil {
			k.AfterCreate(err)
		}
		if err == nil && k.AwaitCreate != nil {
			created, err = k.AwaitCreate(ctx, c, created)
		}
		if err != nil {
			return err
		}
		k.Session.Warn(warnings)
		return output.PrintOne(k.Session.Out, *format, created, k.Columns)
	})
	return cmd
}

// List completes "ls".
func (k Commands[R]) List(cmd *cobra.Command) *cobra.Command {
	req := &argonv1.ListResourcesRequest{}
	cmd.Use, cmd.Args = "ls", command.NoArgs
	format := cliflag.AddFormat(cmd)
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cliflag.AddLabelFilter(cmd, &req.Selector)
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		req.Filter = cliflag.Filter(cmd, k.Filters)
		all, err := client.Find[R](ctx, c, req)
		if err == nil && k.Arrange != nil {
			all, err = k.Arrange(ctx, c, all)
		}
		if err != nil {
			return err
		}
		err = output.PrintList(k.Session.Out, *format, all, k.Columns)
		if err != nil || *format != output.Table || k.AfterList == nil {
			return err
		}
		return k.AfterList(ctx, c)
	})
	return cmd
}

// Show completes "show NAME".
func (k Commands[R]) Show(cmd *cobra.Command) *cobra.Command {
	cmd.Use, cmd.Args, cmd.ValidArgsFunction = "show NAME", command.Takes("NAME"), completion.Args(k.Session, completion.Names[R])
	format := cliflag.AddFormat(cmd)
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		r, err := client.Get[R](ctx, c, args[0])
		if err != nil {
			return err
		}
		err = output.ShowOne(k.Session.Out, *format, r, k.Columns, k.details(r))
		if err != nil || *format != output.Table || k.AfterShow == nil {
			return err
		}
		return k.AfterShow(r)
	})
	return cmd
}

func (k Commands[R]) details(r R) (fields []output.Column[R]) {
	if k.Details != nil {
		fields = k.Details(r)
	}
	if labels := r.GetMeta().GetLabels(); len(labels) > 0 {
		fields = append(fields, output.Field[R]("labels", output.Labels(labels)))
	}
	if by := r.GetMeta().GetManagedBy(); by != "" {
		fields = append(fields, output.Field[R]("managed by", by))
	}
	if r.GetMeta().GetDeletionProtection() {
		fields = append(fields, output.Field[R]("deletion protection", "on"))
	}
	return fields
}

// Set completes "set NAME". fields maps each flag to the paths of its fields in spec, separated by spaces. If the flags
// depend on the current values, derive must complete spec from them. Otherwise it is nil.
func (k Commands[R]) Set(
	cmd *cobra.Command, spec proto.Message, fields map[string]string, derive func(current R) error,
) *cobra.Command {
	var labels cliflag.Labels
	cmd.Use, cmd.Args, cmd.ValidArgsFunction = "set NAME", command.Takes("NAME"), completion.Args(k.Session, completion.Names[R])
	format := cliflag.AddFormat(cmd)
	labels.Add(cmd)
	cliflag.AddProtectionChange(cmd)
	revision := cmd.Flags().Int64("revision", 0, "fail if a user has made a change since this revision (see show -o json)")
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		change, err := ChangeOf(cmd, args[0], labels, spec, fields)
		if err != nil {
			return err
		}
		if len(change.Fields)+len(labels) == 0 && change.DeletionProtection == nil {
			return command.Usagef(cmd, "nothing to change: specify at least one setting")
		}
		if change.Revision = *revision; derive != nil {
			old, err := client.Get[R](ctx, c, args[0])
			if err != nil {
				return err
			}
			if err := derive(old); err != nil {
				return err
			}
			change.Revision = cmp.Or(*revision, old.GetMeta().GetRevision())
		}
		progress := k.Session.StartProgress("changing " + args[0])
		res, err := client.Set[R](ctx, c, change)
		progress.Stop()
		updated, _ := schema.Unwrap(res.GetResource()).(R)
		if err == nil && k.AwaitSet != nil {
			updated, err = k.AwaitSet(ctx, c, updated)
		}
		if err != nil {
			return err
		}
		k.Session.Warn(res.GetWarnings())
		return output.PrintOne(k.Session.Out, *format, updated, k.Columns)
	})
	return cmd
}

// ChangeOf returns the change that a command's flags ask for. spec and fields are as for Commands.Set.
func ChangeOf(
	cmd *cobra.Command, name string, labels cliflag.Labels, spec proto.Message, fields map[string]string,
) (_ *client.Change, err error) {
	change := &client.Change{Name: name, Spec: spec, Fields: []string{}, DeletionProtection: cliflag.ProtectionChange(cmd)}
	cmd.Flags().Visit(func(f *pflag.Flag) { change.Fields = append(change.Fields, strings.Fields(fields[f.Name])...) })
	change.Labels, change.RemoveLabels, err = labels.Read(cmd)
	return change, err
}

// Rename completes "rename NAME NEWNAME".
func (k Commands[R]) Rename(cmd *cobra.Command) *cobra.Command {
	cmd.Use, cmd.Args = "rename NAME NEWNAME", command.Takes("NAME", "NEWNAME")
	cmd.ValidArgsFunction = completion.Args(k.Session, completion.Names[R])
	format := cliflag.AddFormat(cmd)
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		renamed, err := client.Rename[R](ctx, c, args[0], args[1])
		if err != nil {
			return err
		}
		return output.PrintOne(k.Session.Out, *format, renamed, k.Columns)
	})
	return cmd
}

// Remove completes "rm NAME...".
func (k Commands[R]) Remove(cmd *cobra.Command) *cobra.Command {
	cmd.Use, cmd.Args, cmd.ValidArgsFunction = "rm NAME...", command.TakesSome("NAME"), completion.Each(k.Session, completion.Names[R])
	var yes confirm.Flag
	if k.Loss != nil {
		yes.Add(cmd)
	}
	cmd.RunE = k.Session.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return k.Session.ForEach(args, schema.Noun(schema.KindFor[R]())+" %s removed", func(name string) error {
			if err := k.remove(ctx, c, name, yes); err != nil || k.AwaitRemoval == nil {
				return confirm.ExplainProtection(err)
			}
			return k.AwaitRemoval(ctx, c, name)
		})
	})
	return cmd
}

// remove deletes only the revision that the user has confirmed.
func (k Commands[R]) remove(ctx context.Context, c *client.Client, name string, yes confirm.Flag) error {
	req := &argonv1.DeleteResourceRequest{Kind: schema.KindFor[R](), Name: name}
	if k.Loss != nil {
		r, err := client.Get[R](ctx, c, name)
		if err != nil {
			return err
		}
		if err := confirm.Ask(ctx, k.Session, yes, output.Wrap(k.Loss(name), output.HelpWidth), name); err != nil {
			return err
		}
		req.Revision = r.GetMeta().GetRevision()
	}
	_, err := c.Resources.DeleteResource(ctx, req)
	return err
}

func (Commands[R]) resource(meta *argonv1.Meta, spec proto.Message) R {
	return schema.Fill(schema.New(schema.KindFor[R]()), meta, spec).(R)
}

// PrintOne completes a command that prints the record that call returns. It adds the --output flag.
func PrintOne[T proto.Message](
	sess *session.Session, cmd *cobra.Command, columns []output.Column[T], call func(context.Context, *client.Client, []string) (T, error),
) *cobra.Command {
	format := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		r, err := call(ctx, c, args)
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *format, r, columns)
	})
	return cmd
}

// PrintList is like PrintOne for a list of records.
func PrintList[T proto.Message](
	sess *session.Session, cmd *cobra.Command, columns []output.Column[T], call func(context.Context, *client.Client, []string) ([]T, error),
) *cobra.Command {
	format := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		list, err := call(ctx, c, args)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *format, list, columns)
	})
	return cmd
}
