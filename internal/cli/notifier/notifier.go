// Package notifier implements "argon notifier", which manages the destinations for cluster warnings.
package notifier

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

// NewCommand returns the "argon notifier" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("notifier", "Send cluster warnings to a webhook or by email",
		`  argon notifier create chat --webhook https://chat.example.com/hooks/TOKEN
  argon notifier test chat`,
		createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), testCommand(sess), removeCommand(sess))
}

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Add a webhook or email destination for warnings",
		Long: `Reports each warning of "argon status" once when it appears, and once when it is
resolved. Warnings that already exist are reported too.`,
		Example: `  argon notifier create chat --webhook https://chat.example.com/hooks/TOKEN
  argon notifier create mail --smtp mail.example.com:587 --smtp-user argon
      --secret-file password.txt --from argon@example.com --to ops@example.com`,
		Args: command.Takes("NAME"),
	}
	f, flags := cliflag.AddFormat(cmd), addSettings(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req, err := flags.request(args[0])
		if err != nil {
			return err
		}
		res, err := c.Notifiers.CreateNotifier(ctx, &argonv1.CreateNotifierRequest{Name: args[0], Spec: req.GetSpec(), Secret: req.Secret})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetNotifier(), columns(sess))
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List notifiers and their delivery status", Example: "  argon notifier ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListNotifiersRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := list(ctx, c, req)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, all, columns(sess))
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a notifier and its open incidents", Example: "  argon notifier show chat",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, names),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.Notifiers.GetNotifier(ctx, &argonv1.GetNotifierRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetNotifier(), columns(sess), details(res.GetNotifier()))
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change the settings of a notifier",
		Long:    "Changes the given settings. An empty value removes a setting or the secret.",
		Example: "  argon notifier set mail --to ops@example.com --delay 5m",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, names),
	}
	f, flags := cliflag.AddFormat(cmd), addSettings(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req, err := flags.request(args[0])
		if err != nil {
			return err
		}
		if len(req.GetUpdateMask().GetPaths()) == 0 && req.Secret == nil {
			return command.Usagef(cmd, "specify at least one setting to change")
		}
		res, err := c.Notifiers.SetNotifier(ctx, req)
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetNotifier(), columns(sess))
	})
	return cmd
}

func testCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "test NAME...", Short: "Send a test message", Example: "  argon notifier test chat",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, names),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "test message sent to notifier %s", func(name string) error {
				_, err := c.Notifiers.TestNotifier(ctx, &argonv1.TestNotifierRequest{Name: name})
				return err
			})
		}),
	}
}

func removeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove notifiers", Example: "  argon notifier rm chat",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, names),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "notifier %s removed", func(name string) error {
				_, err := c.Notifiers.RemoveNotifier(ctx, &argonv1.RemoveNotifierRequest{Name: name})
				return err
			})
		}),
	}
}

func list(ctx context.Context, c *client.Client, req *argonv1.ListNotifiersRequest) ([]*argonv1.Notifier, error) {
	return query.Collect(client.All(ctx, c.Notifiers.ListNotifiers, req, (*argonv1.ListNotifiersResponse).GetNotifiers))
}

func names(ctx context.Context, c *client.Client) ([]string, error) {
	all, err := list(ctx, c, &argonv1.ListNotifiersRequest{})
	return completion.RecordNames(all, func(n view) view { return n }), err
}

type view = *argonv1.Notifier

func columns(sess *session.Session) []output.Column[view] {
	return []output.Column[view]{
		{Name: "name", Value: func(n view) output.Cell { return output.Plain(n.GetMeta().GetName()) }},
		{Name: "destination", Value: func(n view) output.Cell {
			return output.Plain(cmp.Or(n.GetSpec().GetWebhookUrl(), strings.Join(n.GetSpec().GetTo(), ", ")))
		}},
		{Name: "incidents", Value: func(n view) output.Cell { return output.Number(len(n.GetOpenIncidents())) }},
		{Name: "last sent", Value: func(n view) output.Cell { return output.Plain(output.Age(sess.Now(), n.GetLastSent())) }},
		{Name: "problem", Value: func(n view) output.Cell { return output.Plain(n.GetProblem()) }},
	}
}

// details returns the extra fields that are shown for a single notifier.
func details(n view) (fields []output.Column[view]) {
	add := func(name, text string) {
		if text != "" {
			fields = append(fields, output.Column[view]{Name: name, Value: func(view) output.Cell { return output.Plain(text) }})
		}
	}
	spec := n.GetSpec()
	add("smtp server", spec.GetSmtpServer())
	add("smtp user", spec.GetSmtpUser())
	add("from", spec.GetFrom())
	if spec.GetSmtpPlaintext() {
		add("tls", "off")
	} else if spec.GetCaPem() != "" {
		add("tls", "custom CA")
	}
	add("delay", spec.GetDelay().AsDuration().String())
	for _, i := range n.GetOpenIncidents() {
		add("incident", fmt.Sprintf("%s (since %s)", i.GetText(), output.Time(i.GetSince())))
	}
	return fields
}
