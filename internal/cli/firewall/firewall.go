package firewall

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon firewall" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("firewall", "Manage firewall rules for machines in networks",
		`  argon firewall create db-only --network shop --to db --port 5432 --from web --allow
  argon firewall create no-more --network shop --to db --deny
  argon firewall ls`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess))
}

func createCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.CreateFirewallRuleRequest{}
	var rule ruleFlags
	cmd := &cobra.Command{
		Use:   "create NAME",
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
		Args: command.Takes("NAME"),
	}
	f := cliflag.AddFormat(cmd)
	rule.add(sess, cmd)
	var network string
	cmd.Flags().StringVar(&network, "network", "", "network whose machines the rule applies to")
	completion.Flag(sess, cmd, "network", completion.NetworkNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Spec, _, err = rule.read(cmd); err != nil {
			return err
		}
		if network == "" {
			return command.Usagef(cmd, "specify the rule's --network")
		}
		if !rule.allow && !rule.deny {
			return command.Usagef(cmd, "specify --allow or --deny")
		}
		if cmd.Flags().Changed("priority") && rule.priority == 0 {
			return command.Usagef(cmd, "--priority 0: priorities start at 1")
		}
		req.Spec.NetworkId = network
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := c.Firewall.CreateFirewallRule(ctx, req)
		if err != nil {
			return err
		}
		return printRule(sess, *f, res.GetRule())
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.SetFirewallRuleRequest{}
	var rule ruleFlags
	var edits ruleEdits
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a firewall rule",
		Long: `Changes the given settings of a rule and keeps the others. --from, --to and
--port replace their whole list; an empty list matches everything. To change
single entries, use the --add-* and --remove-* flags.`,
		Example: `  argon firewall set db-only --from label:role=app,label:role=batch
  argon firewall set db-only --add-port 6432 --remove-from label:role=batch
  argon firewall set office-ssh --priority 5    # evaluate before 6 and above
  argon firewall set no-smtp --allow`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, ruleNames),
	}
	f := cliflag.AddFormat(cmd)
	rule.add(sess, cmd)
	edits.add(cmd)
	cmd.Flags().Int64Var(&req.Revision, "revision", 0, "change the rule only if it is still at this revision, as shown by 'argon firewall show -o json'")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Spec, req.UpdateMask, err = rule.read(cmd); err != nil {
			return err
		}
		if len(req.GetUpdateMask().GetPaths()) == 0 && !edits.given() {
			return command.Usagef(cmd, "nothing to change: specify at least one flag")
		}
		return nil
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		if err := edits.complete(ctx, c, req); err != nil {
			return err
		}
		res, err := c.Firewall.SetFirewallRule(ctx, req)
		if err != nil {
			return err
		}
		return printRule(sess, *f, res.GetRule())
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List firewall rules in evaluation order",
		Example: `  argon firewall ls
  argon firewall ls --network shop`,
		Args: command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	req := &argonv1.ListFirewallRulesRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.Flags().StringVar(&req.Network, "network", "", "list only the rules of this network")
	completion.Flag(sess, cmd, "network", completion.NetworkNames)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := query.Collect(client.All(ctx, c.Firewall.ListFirewallRules, req, (*argonv1.ListFirewallRulesResponse).GetRules))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, ruleColumns)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a firewall rule and the machines that it currently matches",
		Example:           "  argon firewall show db-only",
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, ruleNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Firewall.GetFirewallRule(ctx, &argonv1.GetFirewallRuleRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetRule(), ruleColumns, ruleDetails)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Remove firewall rules",
		Example:           "  argon firewall rm no-smtp",
		Args:              command.TakesSome("NAME"),
		ValidArgsFunction: completion.Each(sess, ruleNames),
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "rule %s removed", func(name string) error {
			_, err := c.Firewall.RemoveFirewallRule(ctx, &argonv1.RemoveFirewallRuleRequest{Name: name})
			return err
		})
	})
	return cmd
}

// printRule prints a created or updated rule, with a warning if it is inactive.
func printRule(sess *session.Session, f output.Format, v *argonv1.FirewallRuleView) error {
	for _, why := range v.GetInactiveReasons() {
		fmt.Fprintf(sess.Err, "rule %s is inactive: %s\n", v.GetRule().GetMeta().GetName(), why)
	}
	return output.PrintOne(sess.Out, f, v, ruleColumns)
}

func ruleNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Firewall.ListFirewallRules, &argonv1.ListFirewallRulesRequest{}, (*argonv1.ListFirewallRulesResponse).GetRules))
	return completion.RecordNames(list, (*argonv1.FirewallRuleView).GetRule), err
}

var ruleColumns = []output.Column[*argonv1.FirewallRuleView]{
	{Name: "name", Value: func(v *argonv1.FirewallRuleView) output.Cell { return output.Plain(v.GetRule().GetMeta().GetName()) }},
	{Name: "network", Value: func(v *argonv1.FirewallRuleView) output.Cell { return output.Plain(v.GetNetwork()) }},
	{Name: "priority", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Number(v.GetRule().GetSpec().GetPriority())
	}},
	{Name: "rule", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Plain(formatAction(v.GetRule().GetSpec()))
	}},
	{Name: "from", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Plain(cmp.Or(strings.Join(v.GetFrom(), ","), "any"))
	}},
	{Name: "to", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Plain(cmp.Or(strings.Join(v.GetTo(), ","), "any"))
	}},
	{Name: "ports", Value: func(v *argonv1.FirewallRuleView) output.Cell { return output.Plain(formatPorts(v.GetRule().GetSpec())) }},
	{Name: "inactive", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Cell{Text: strings.Join(v.GetInactiveReasons(), "; "), Color: output.Yellow}
	}},
}

// ruleDetails holds the extra columns that are shown for a single rule.
var ruleDetails = []output.Column[*argonv1.FirewallRuleView]{
	{Name: "machines", Value: func(v *argonv1.FirewallRuleView) output.Cell {
		return output.Plain(strings.Join(v.GetMachines(), ", "))
	}},
	{Name: "id", Value: func(v *argonv1.FirewallRuleView) output.Cell { return output.Plain(v.GetRule().GetMeta().GetId()) }},
}
