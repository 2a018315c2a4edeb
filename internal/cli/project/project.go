// Package project implements the "argon project" commands.
package project

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	commands = crud.Commands[*argonv1.Project]
	column   = output.Column[*argonv1.Project]
)

// NewCommand returns the "argon project" command.
func NewCommand(sess *session.Session) *cobra.Command {
	projects := commands{Session: sess, Columns: columns, Details: func(*argonv1.Project) []column { return details }}
	cmd := command.Group("project", "Manage projects and their quotas",
		`  argon project create shop --cpus 16 --memory 32GiB --storage 500GiB
  argon role grant editor --user alice --project shop
  argon --project shop machine ls`,
		createCommand(projects),
		projects.List(&cobra.Command{Short: "List projects", Example: "  argon project ls"}),
		projects.Show(&cobra.Command{Short: "Show a project", Example: "  argon project show shop"}),
		setCommand(projects),
		projects.Remove(&cobra.Command{Short: "Remove empty projects", Example: "  argon project rm shop"}),
		useCommand(sess),
	)
	cmd.Long = `A project owns machines, apps, volumes, shares, networks, secrets and images.
Names are unique within a project, and workloads cannot reach the networks of
other projects. Commands act in the project "default" unless you select another
with --project.`
	return cmd
}

func createCommand(k commands) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "Create a project with its own default network",
		Example: "  argon project create shop --cpus 16 --memory 32GiB\n  argon project create lab --allow emulation",
	}
	flags := addFlags(cmd)
	k.BeforeCreate = func(context.Context, *client.Client, output.Format) error { return flags.apply(cmd, nil) }
	return k.Create(cmd, &flags.spec)
}

func setCommand(k commands) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "Change a project's quotas and host access",
		Long:    "Changes a project. Lowering a quota or withdrawing host access does not stop\nrunning workloads.",
		Example: "  argon project set shop --cpus 32 --storage unlimited\n  argon project set shop --network lan --ips 4",
	}
	flags := addFlags(cmd)
	flags.features.AddRemoval(cmd, "disallow", "withdraw the host access `FEATURE`")
	flags.networks.AddRemoval(cmd, "remove-network", "stop sharing the bridged network `NAME` with the project")
	fields := map[string]string{
		"description": "description", "allow": "host_access", "disallow": "host_access",
		"network": "network_ids", "remove-network": "network_ids", "encrypt": "require_encryption",
	}
	for _, q := range quotas {
		fields[q.flag] = "quota"
	}
	return k.Set(cmd, &flags.spec, fields, func(current *argonv1.Project) error { return flags.apply(cmd, current) })
}

func useCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "use NAME", Short: "Select the project for later commands", Example: "  argon project use shop",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Project]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if sess.Server == "" {
				return fmt.Errorf("the project is saved with a login, and this command uses the admin socket: set ARGON_PROJECT=%s instead",
					args[0])
			}
			if _, err := client.Get[*argonv1.Project](ctx, c, args[0]); err != nil {
				return err
			}
			return sess.ForEach(args, "using project %s", sess.SaveProject)
		}),
	}
}

var columns = []column{
	output.Text("name", func(v *argonv1.Project) string { return v.GetMeta().GetName() }),
	output.Text("your role", func(v *argonv1.Project) string { return record.FormatEnum(v.GetStatus().GetRole()) }),
	output.Text("vcpus", quotas[0].describe),
	output.Text("memory", quotas[1].describe),
	output.Text("storage", quotas[2].describe),
	output.Text("ips", quotas[3].describe),
}

var details = []column{
	output.Text("encryption", func(v *argonv1.Project) string { return output.Required(v.GetSpec().GetRequireEncryption()) }),
	output.Text("description", func(v *argonv1.Project) string { return v.GetSpec().GetDescription() }),
	output.Text("host access", func(v *argonv1.Project) string { return strings.Join(featureNames(v), ", ") }),
	output.Text("shared networks", func(v *argonv1.Project) string { return strings.Join(v.GetSpec().GetNetworkIds(), ", ") }),
}
