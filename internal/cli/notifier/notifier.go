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
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

type (
	view     = *argonv1.Notifier
	commands = crud.Commands[view]
)

// NewCommand returns the "argon notifier" command.
func NewCommand(sess *session.Session) *cobra.Command {
	notifiers := commands{Session: sess, Columns: columns(sess), Details: details}
	return command.Group("notifier", "Send cluster warnings to a webhook or by email",
		`  argon notifier create chat --webhook https://chat.example.com/hooks/TOKEN
  argon notifier test chat`,
		createCommand(notifiers),
		notifiers.List(&cobra.Command{Short: "List notifiers and their delivery status", Example: "  argon notifier ls"}),
		notifiers.Show(&cobra.Command{Short: "Show a notifier and its open incidents", Example: "  argon notifier show chat"}),
		setCommand(notifiers),
		testCommand(sess),
		notifiers.Remove(&cobra.Command{Short: "Remove notifiers", Example: "  argon notifier rm chat"}),
	)
}

func createCommand(notifiers commands) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Add a webhook or email destination for warnings",
		Long: `Reports each warning of "argon status" once when it appears, and once when it is
resolved. Warnings that already exist are reported too.`,
		Example: `  argon notifier create chat --webhook https://chat.example.com/hooks/TOKEN
  argon notifier create mail --smtp mail.example.com:587 --smtp-user argon
      --secret-file password.txt --from argon@example.com --to ops@example.com`,
	}
	return notifiers.Create(cmd, addSpecFlags(cmd))
}

func setCommand(notifiers commands) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "Change the settings of a notifier",
		Long:    "Changes the given settings. An empty value removes a setting or the secret.",
		Example: "  argon notifier set mail --to ops@example.com --delay 5m",
	}
	return notifiers.Set(cmd, addSpecFlags(cmd), specFields, nil)
}

func testCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "test NAME...", Short: "Send a test message", Example: "  argon notifier test chat",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, completion.Names[view]),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "test message sent to notifier %s", func(name string) error {
				_, err := c.Notifiers.TestNotifier(ctx, &argonv1.TestNotifierRequest{Name: name})
				return err
			})
		}),
	}
}

func columns(sess *session.Session) []output.Column[view] {
	return []output.Column[view]{
		output.Text("name", func(n view) string { return n.GetMeta().GetName() }),
		output.Text("destination", func(n view) string {
			return cmp.Or(n.GetStatus().GetWebhook(), strings.Join(n.GetSpec().GetTo(), ", "))
		}),
		{Name: "incidents", Value: func(n view) output.Cell { return output.Number(len(n.GetStatus().GetOpenIncidents())) }},
		output.Text("last sent", func(n view) string { return output.Age(sess.Now(), n.GetStatus().GetLastSent()) }),
		output.Text("problem", func(n view) string { return n.GetStatus().GetProblem() }),
	}
}

// details returns the extra fields that are shown for a single notifier.
func details(n view) []output.Column[view] {
	var fields output.Fields[view]
	spec := n.GetSpec()
	fields.Add("smtp server", spec.GetSmtpServer())
	fields.Add("smtp user", spec.GetSmtpUser())
	fields.Add("from", spec.GetFrom())
	if spec.GetSmtpPlaintext() {
		fields.Add("tls", "off")
	} else if spec.GetCaPem() != "" {
		fields.Add("tls", "custom CA")
	}
	fields.Add("delay", spec.GetDelay().AsDuration().String())
	for _, i := range n.GetStatus().GetOpenIncidents() {
		fields.Add("incident", fmt.Sprintf("%s (since %s)", i.GetText(), output.Time(i.GetSince())))
	}
	return fields
}
