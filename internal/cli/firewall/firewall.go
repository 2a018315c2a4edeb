package firewall

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	view     = *argonv1.FirewallRule
	commands = crud.Commands[view]
)

// NewCommand returns the "argon firewall" command.
func NewCommand(sess *session.Session) *cobra.Command {
	rules := commands{Session: sess, Columns: columns(), Details: details}
	return command.Group("firewall", "Manage firewall rules for machines in networks",
		`  argon firewall create db-only --network shop --to db --port 5432 --from web --allow
  argon firewall create no-more --network shop --to db --deny
  argon firewall ls`,
		createCommand(rules),
		listCommand(rules),
		rules.Show(&cobra.Command{Short: "Show a firewall rule and the machines that it currently matches", Example: "  argon firewall show db-only"}),
		setCommand(rules),
		rules.Remove(&cobra.Command{Short: "Remove firewall rules", Example: "  argon firewall rm no-smtp"}),
	)
}

func createCommand(rules commands) *cobra.Command {
	var rule ruleFlags
	cmd := &cobra.Command{
		Short: "Create a firewall rule",
		Long: `Creates a rule for the machines in a network. Rules are evaluated in priority
order, as listed by 'argon firewall ls', and the first match decides. A new rule
comes last. If no rule matches, machines accept traffic from their own network
and may send any traffic.

Rules apply to new connections. Replies and established connections are always
allowed, as are DHCP and DNS from the gateway, and published ports.

--from and --to select machines in the network by name, or by label as
label:KEY=VALUE. The remote side also accepts addresses and subnets. An omitted
--from or --to matches everything.`,
		Example: `  argon firewall create app --network shop --to db --from label:role=app --allow
  argon firewall create no-more --network shop --to db --deny
  argon firewall create ssh --network shop --port 22 --from 192.0.2.0/24 --allow
  argon firewall create no-smtp --network shop --from web --port 25 --deny --out`,
	}
	rule.add(rules.Session, cmd)
	cmd.Flags().StringVar(&rule.spec.NetworkId, "network", "", "network whose machines the rule applies to")
	completion.Flag(rules.Session, cmd, "network", completion.Names[*argonv1.Network])
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		switch err := rule.read(cmd, args); {
		case err != nil:
			return err
		case rule.spec.GetNetworkId() == "":
			return command.Usagef(cmd, "specify the rule's --network")
		case !rule.allow && !rule.deny:
			return command.Usagef(cmd, "specify --allow or --deny")
		}
		return nil
	}
	return rules.Create(cmd, &rule.spec)
}

func setCommand(rules commands) *cobra.Command {
	var rule ruleFlags
	var edits ruleEdits
	cmd := &cobra.Command{
		Short: "Change a firewall rule",
		Long: `Changes the given settings of a rule and keeps the others. --from, --to and
--port replace their whole list; an empty list matches everything. To change
single entries, use the --add-* and --remove-* flags.`,
		Example: `  argon firewall set db-only --from label:role=app,label:role=batch
  argon firewall set db-only --add-port 6432 --remove-from label:role=batch
  argon firewall set office-ssh --priority 5    # evaluate before 6 and above
  argon firewall set no-smtp --allow`,
	}
	rule.add(rules.Session, cmd)
	edits.add(cmd)
	cmd.PreRunE = rule.read
	return rules.Set(cmd, &rule.spec, specFields, func(current view) error { return edits.complete(&rule.spec, current) })
}

func listCommand(rules commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "List firewall rules in evaluation order",
		Example: `  argon firewall ls
  argon firewall ls --network shop`,
	}
	network := cmd.Flags().String("network", "", "list only the rules of this network")
	completion.Flag(rules.Session, cmd, "network", completion.Names[*argonv1.Network])
	rules.Arrange = func(ctx context.Context, c *client.Client, list []view) (_ []view, err error) {
		if *network != "" {
			list = slices.DeleteFunc(list, func(v view) bool { return v.GetSpec().GetNetworkId() != *network })
		}
		if *network != "" && len(list) == 0 { // The name may be mistyped.
			_, err = client.Get[*argonv1.Network](ctx, c, *network)
		}
		slices.SortFunc(list, func(a, b view) int {
			return cmp.Or(cmp.Compare(a.GetMeta().GetProject(), b.GetMeta().GetProject()),
				cmp.Compare(a.GetSpec().GetNetworkId(), b.GetSpec().GetNetworkId()),
				cmp.Compare(a.GetSpec().GetPriority(), b.GetSpec().GetPriority()))
		})
		return list, err
	}
	return rules.List(cmd)
}

func columns() []output.Column[view] {
	peers := func(list []string) string { return cmp.Or(strings.Join(list, ","), "any") }
	return []output.Column[view]{
		output.Text("name", func(v view) string { return v.GetMeta().GetName() }),
		output.Text("network", func(v view) string { return v.GetSpec().GetNetworkId() }),
		{Name: "priority", Value: func(v view) output.Cell { return output.Number(v.GetSpec().GetPriority()) }},
		output.Text("rule", func(v view) string { return formatAction(v.GetSpec()) }),
		output.Text("from", func(v view) string { return peers(v.GetStatus().GetFrom()) }),
		output.Text("to", func(v view) string { return peers(v.GetStatus().GetTo()) }),
		output.Text("ports", func(v view) string { return formatPorts(v.GetSpec()) }),
		{Name: "inactive", Value: func(v view) output.Cell {
			return output.Cell{Text: strings.Join(v.GetStatus().GetInactiveReasons(), "; "), Color: output.Yellow}
		}},
	}
}

func details(view) []output.Column[view] {
	return []output.Column[view]{
		output.Text("machines", func(v view) string { return strings.Join(v.GetStatus().GetMachines(), ", ") }),
		output.Text("id", func(v view) string { return v.GetMeta().GetId() }),
	}
}
