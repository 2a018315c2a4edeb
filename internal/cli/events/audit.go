package events

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewAuditCommand returns the "argon audit" command.
func NewAuditCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "audit", Short: "Show the audit log", Args: command.NoArgs,
		Long: `Shows logins, changes, exports, console and exec sessions, and denied calls,
oldest first. A project's admins see the entries of that project. To stream the
entries, use "argon events --kind audit -f -o json".`,
		Example: "  argon audit --since 24h\n  argon audit --project shop --name web",
	}
	var since, until cliflag.Time
	req := &argonv1.ListEventsRequest{Kind: record.AuditKind}
	cmd.Flags().Uint32VarP(&req.Limit, "limit", "n", 100, "number of most recent entries to show")
	cmd.Flags().Var(&since, "since", "show only entries after `TIME`: a duration such as 1h, or a date with an optional time")
	cmd.Flags().Var(&until, "until", "show only entries before `TIME`")
	cmd.Flags().StringVar(&req.Name, "name", "", "show only entries about the object with this name")
	return crud.PrintList(sess, cmd, auditColumns, func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.Event, error) {
		req.Since, req.Until = since.At(sess.Now()), until.At(sess.Now())
		res, err := c.Events.ListEvents(ctx, req)
		return res.GetEvents(), err
	})
}

var auditColumns = []output.Column[*argonv1.Event]{
	output.Text("time", func(v *argonv1.Event) string { return output.Time(v.GetTime()) }),
	output.Text("user", func(v *argonv1.Event) string { return cmp.Or(v.GetAudit().GetUser(), v.GetAudit().GetCredential()) }),
	output.Text("from", func(v *argonv1.Event) string { return v.GetAudit().GetSourceAddress() }),
	output.Text("action", (*argonv1.Event).GetReason),
	output.Text("object", func(v *argonv1.Event) string { return record.Qualify(v.GetProject(), v.GetSubjectName()) }),
	output.Text("result", func(v *argonv1.Event) string { return record.FormatEnum(v.GetAudit().GetResult()) }),
	output.Text("details", auditDetails),
}

// auditDetails returns the reason of a failure, or else the content of the change.
func auditDetails(e *argonv1.Event) string {
	return cmp.Or(e.GetAudit().GetErrorReason(), e.GetAudit().GetDetails())
}
