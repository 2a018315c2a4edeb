// Package project implements the "argon project" commands.
package project

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon project" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("project", "Manage projects and their quotas",
		`  argon project create shop --cpus 16 --memory 32GiB --storage 500GiB
  argon role grant editor --user alice --project shop
  argon --project shop machine ls`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess), useCommand(sess))
	cmd.Long = `A project owns machines, apps, volumes, shares, networks, secrets and images.
Names are unique within a project, and workloads cannot reach the networks of
other projects. Commands act in the project "default" unless you select another
with --project.`
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a project with its own default network", Args: command.Takes("NAME"),
		Example: "  argon project create shop --cpus 16 --memory 32GiB\n  argon project create lab --allow emulation",
	}
	f, flags := cliflag.AddFormat(cmd), addFlags(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		spec, err := flags.apply(cmd, nil)
		if err != nil {
			return err
		}
		res, err := c.Access.CreateProject(ctx, &argonv1.CreateProjectRequest{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		sess.Warn(res.GetWarnings())
		return output.PrintOne(sess.Out, *f, res.GetProject(), columns)
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a project's quotas and host access",
		Long:    "Changes a project. Lowering a quota or withdrawing host access does not stop\nrunning workloads.",
		Example: "  argon project set shop --cpus 32 --storage unlimited\n  argon project set shop --network lan --ips 4",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.ProjectNames),
	}
	f, flags := cliflag.AddFormat(cmd), addFlags(cmd)
	flags.features.AddRemoval(cmd, "disallow", "withdraw the host access `FEATURE`")
	flags.networks.AddRemoval(cmd, "remove-network", "stop sharing the bridged network `NAME` with the project")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		old, err := c.Access.GetProject(ctx, &argonv1.GetProjectRequest{Name: args[0]})
		if err != nil {
			return err
		}
		spec, err := flags.apply(cmd, old.GetProject())
		if err != nil {
			return err
		}
		res, err := c.Access.SetProject(ctx, &argonv1.SetProjectRequest{
			Name: args[0], Spec: spec, Revision: old.GetProject().GetProject().GetMeta().GetRevision(),
			UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"description", "quota", "host_access", "network_ids"}},
		})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetProject(), columns)
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List projects", Example: "  argon project ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListProjectsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Access.ListProjects, req, (*argonv1.ListProjectsResponse).GetProjects))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, columns)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a project", Example: "  argon project show shop",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.ProjectNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Access.GetProject(ctx, &argonv1.GetProjectRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetProject(), columns, details)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove empty projects", Example: "  argon project rm shop",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.ProjectNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "project %s removed", func(name string) error {
				_, err := c.Access.RemoveProject(ctx, &argonv1.RemoveProjectRequest{Name: name})
				return err
			})
		}),
	}
}

func useCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Select the project for later commands", Example: "  argon project use shop",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.ProjectNames),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if sess.Server == "" {
				return fmt.Errorf("the project is saved with a login, and this command uses the admin socket: set ARGON_PROJECT=%s instead",
					args[0])
			}
			if _, err := c.Access.GetProject(ctx, &argonv1.GetProjectRequest{Name: args[0]}); err != nil {
				return err
			}
			return sess.ForEach(args, "using project %s", sess.SaveProject)
		}),
	}
}

var columns = []output.Column[*argonv1.ProjectView]{
	output.Text("name", func(v *argonv1.ProjectView) string { return v.GetProject().GetMeta().GetName() }),
	output.Text("your role", func(v *argonv1.ProjectView) string { return record.FormatEnum(v.GetRole()) }),
	output.Text("vcpus", quotas[0].describe),
	output.Text("memory", quotas[1].describe),
	output.Text("storage", quotas[2].describe),
	output.Text("ips", quotas[3].describe),
}

var details = []output.Column[*argonv1.ProjectView]{
	output.Text("description", func(v *argonv1.ProjectView) string { return v.GetProject().GetSpec().GetDescription() }),
	output.Text("host access", func(v *argonv1.ProjectView) string { return strings.Join(featureNames(v), ", ") }),
	output.Text("shared networks", func(v *argonv1.ProjectView) string { return strings.Join(v.GetNetworks(), ", ") }),
}
