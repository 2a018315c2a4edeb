package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
)

func (a *session) firewallCommand() *cobra.Command {
	return group("firewall", "What machines in networks may be sent, and may send",
		`  argon firewall create db-only --network shop --to db --port 5432 --from web --allow
  argon firewall create no-more --network shop --to db --deny
  argon firewall ls`,
		a.firewallCreateCommand(), a.firewallListCommand(), a.firewallShowCommand(), a.firewallSetCommand(), a.firewallRemoveCommand())
}

func (a *session) firewallCreateCommand() *cobra.Command {
	req := &argonv1.CreateFirewallRuleRequest{}
	var rule ruleFlags
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Make a rule",
		Long: `Makes a rule for machines in a network. Of a network's rules the first that fits
decides, in the order of their priorities, as 'argon firewall ls' shows them; a
new one comes last. Where none fits, machines are sent what comes from their own
network, and may send everything.

A rule is about what begins something. Answers always pass, and what has begun
goes on. So do addresses and names from the gateway, and published ports.

--from and --to take machines of the network by name, or by label as
label:KEY=VALUE; the side that is not in the network also takes addresses and
subnets. Without one of them that is everybody.`,
		Example: `  argon firewall create app --network shop --to db --from label:role=app --allow
  argon firewall create no-more --network shop --to db --deny
  argon firewall create ssh --network shop --port 22 --from 192.0.2.0/24 --allow
  argon firewall create no-smtp --network shop --from web --port 25 --deny --out`,
		Args: takes("NAME"),
	}
	f := addFormat(cmd)
	rule.add(a, cmd)
	var network string
	cmd.Flags().StringVar(&network, "network", "", "the network whose machines it is about")
	a.completeFlag(cmd, "network", networkNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Spec, _, err = rule.read(cmd); err != nil {
			return err
		}
		if network == "" {
			return usage(cmd, "say for which --network it is")
		}
		if !rule.allow && !rule.deny {
			return usage(cmd, "say --allow or --deny")
		}
		if cmd.Flags().Changed("priority") && rule.priority == 0 {
			return usage(cmd, "--priority 0: the first has 1")
		}
		req.Spec.NetworkId = network
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		res, err := client.Call(ctx, c.Firewall.CreateFirewallRule, req)
		if err != nil {
			return err
		}
		return a.printRule(*f, res.GetRule())
	})
	return cmd
}

func (a *session) firewallSetCommand() *cobra.Command {
	req := &argonv1.SetFirewallRuleRequest{}
	var rule ruleFlags
	var edits ruleEdits
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Change a rule",
		Long: `Changes the given settings of a rule and keeps the others. --from, --to and
--port replace their whole list; an empty list matches everything. To change
single entries, use the --add-* and --remove-* flags.`,
		Example: `  argon firewall set db-only --from label:role=app,label:role=batch
  argon firewall set db-only --add-port 6432 --remove-from label:role=batch
  argon firewall set office-ssh --priority 5    # ask it before those behind 5
  argon firewall set no-smtp --allow`,
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(ruleNames),
	}
	f := addFormat(cmd)
	rule.add(a, cmd)
	edits.add(cmd)
	cmd.Flags().Int64Var(&req.Revision, "revision", 0, "only if nobody has changed the rule since it was at this revision, which 'argon firewall show -o json' says")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Spec, req.UpdateMask, err = rule.read(cmd); err != nil {
			return err
		}
		if len(req.GetUpdateMask().GetPaths()) == 0 && !edits.given() {
			return usage(cmd, "nothing to change: give at least one flag")
		}
		return nil
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = args[0]
		if err := edits.complete(ctx, c, req); err != nil {
			return err
		}
		res, err := client.Call(ctx, c.Firewall.SetFirewallRule, req)
		if err != nil {
			return err
		}
		return a.printRule(*f, res.GetRule())
	})
	return cmd
}

func (a *session) firewallListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls",
		Short: "List the rules, those that are asked first first",
		Example: `  argon firewall ls
  argon firewall ls --network shop`,
		Args: noArgs,
	}
	f := addFormat(cmd)
	req := &argonv1.ListFirewallRulesRequest{}
	addPrefix(cmd, &req.NamePrefix)
	cmd.Flags().StringVar(&req.Network, "network", "", "only those of this network")
	a.completeFlag(cmd, "network", networkNames)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := every(client.All(ctx, c.Firewall.ListFirewallRules, req, (*argonv1.ListFirewallRulesResponse).GetRules))
		if err != nil {
			return err
		}
		return printList(a, *f, list, ruleColumns)
	})
	return cmd
}

func (a *session) firewallShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "show NAME",
		Short:             "Show one rule, and which machines it is about now",
		Example:           "  argon firewall show db-only",
		Args:              takes("NAME"),
		ValidArgsFunction: a.complete(ruleNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := client.Call(ctx, c.Firewall.GetFirewallRule, &argonv1.GetFirewallRuleRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return showOne(a, *f, res.GetRule(), ruleColumns, ruleDetails)
	})
	return cmd
}

func (a *session) firewallRemoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:               "rm NAME...",
		Short:             "Remove rules",
		Example:           "  argon firewall rm no-smtp",
		Args:              takesSome("NAME"),
		ValidArgsFunction: a.completeEach(ruleNames),
	}
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "rule %s removed", func(name string) error {
			_, err := client.Call(ctx, c.Firewall.RemoveFirewallRule, &argonv1.RemoveFirewallRuleRequest{Name: name})
			return err
		})
	})
	return cmd
}

// printRule prints a rule that was written, and says why it does nothing, if so.
func (a *session) printRule(f format, v *argonv1.FirewallRuleView) error {
	for _, why := range v.GetInactiveReasons() {
		fmt.Fprintf(a.err, "rule %s does nothing now: %s\n", v.GetRule().GetMeta().GetName(), why)
	}
	return printOne(a, f, v, ruleColumns)
}

func ruleNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := every(client.All(ctx, c.Firewall.ListFirewallRules, &argonv1.ListFirewallRulesRequest{}, (*argonv1.ListFirewallRulesResponse).GetRules))
	return collect(list, (*argonv1.FirewallRuleView).GetRule), err
}

var ruleColumns = []column[*argonv1.FirewallRuleView]{
	{"name", func(v *argonv1.FirewallRuleView) cell { return plain(v.GetRule().GetMeta().GetName()) }},
	{"network", func(v *argonv1.FirewallRuleView) cell { return plain(v.GetNetwork()) }},
	{"priority", func(v *argonv1.FirewallRuleView) cell { return number(v.GetRule().GetSpec().GetPriority()) }},
	{"rule", func(v *argonv1.FirewallRuleView) cell { return plain(ruleWords(v.GetRule().GetSpec())) }},
	{"from", func(v *argonv1.FirewallRuleView) cell { return plain(firstOf(strings.Join(v.GetFrom(), ","), "any")) }},
	{"to", func(v *argonv1.FirewallRuleView) cell { return plain(firstOf(strings.Join(v.GetTo(), ","), "any")) }},
	{"ports", func(v *argonv1.FirewallRuleView) cell { return plain(portWords(v.GetRule().GetSpec())) }},
	{"idle", func(v *argonv1.FirewallRuleView) cell {
		return cell{strings.Join(v.GetInactiveReasons(), "; "), yellow}
	}},
}

// ruleDetails are shown of a single rule only.
var ruleDetails = []column[*argonv1.FirewallRuleView]{
	{"machines", func(v *argonv1.FirewallRuleView) cell { return plain(strings.Join(v.GetMachines(), ", ")) }},
	{"id", func(v *argonv1.FirewallRuleView) cell { return plain(v.GetRule().GetMeta().GetId()) }},
}
