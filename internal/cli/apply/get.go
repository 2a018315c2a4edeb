package apply

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

// allKinds is the KIND argument that selects every kind.
const allKinds = "all"

// NewGetCommand returns the "argon get" command.
func NewGetCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.ListDocumentsRequest{}
	var follow bool
	cmd := &cobra.Command{
		Use:   "get KIND [NAME]",
		Short: "List resources, or export them as YAML",
		Long: `Lists resources. With -o yaml, it prints documents that "argon apply" accepts
unchanged. KIND is "all" or one of
` + kindList() + `

Secret values, passwords and cloud-init data are never printed. Environment
variables and command lines are.`,
		Example: `  argon get machine web -o yaml
  argon get all --selector stack=shop -o yaml
  argon get app --watch`,
		Args: command.TakesOptional("KIND", "NAME"),
		ValidArgsFunction: completion.Args(sess, func(context.Context, *client.Client) ([]string, error) {
			return append([]string{allKinds}, apply.Kinds...), nil
		}),
	}
	format := cliflag.AddFormat(cmd)
	cmd.Flags().StringToStringVarP(&req.Selector, "selector", "l", nil, "list only resources with the label `KEY=VALUE` (repeatable)")
	cmd.Flags().BoolVarP(&follow, "watch", "w", false, "print the list again whenever it changes")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if args[0] != allKinds {
			req.Kind = args[0]
		}
		if len(args) > 1 {
			req.Name = args[1]
		}
		if follow {
			return watch.Resumable[argonv1.WatchDocumentsRequest, argonv1.WatchDocumentsResponse]{
				Open: c.Documents.WatchDocuments, Req: &argonv1.WatchDocumentsRequest{Query: req},
				Show: func(m *argonv1.WatchDocumentsResponse) error {
					return printResources(sess.Out, *format, m.GetResources())
				},
				Advance: func(*argonv1.WatchDocumentsResponse) bool { return true },
			}.Run(ctx)
		}
		list, err := query.Collect(client.All(ctx, c.Documents.ListDocuments, req, (*argonv1.ListDocumentsResponse).GetResources))
		if err != nil {
			return err
		}
		return printResources(sess.Out, *format, list)
	})
	return cmd
}

var columns = []output.Column[*argonv1.Document]{
	output.Text("kind", (*argonv1.Document).GetKind),
	output.Text("name", (*argonv1.Document).GetName),
	output.Text("labels", func(r *argonv1.Document) string { return output.Labels(r.GetLabels()) }),
}

// printResources prints a table, a stream of YAML documents, or a JSON array of the documents.
func printResources(w io.Writer, f output.Format, resources []*argonv1.Document) (err error) {
	switch f {
	case output.YAML:
		for _, r := range resources { // the leading separator lets outputs be concatenated
			if _, err := fmt.Fprint(w, "---\n", r.GetDocument()); err != nil {
				return err
			}
		}
		return nil
	case output.JSON:
		documents := make([]json.RawMessage, len(resources))
		for i, r := range resources {
			if documents[i], err = yaml.YAMLToJSON([]byte(r.GetDocument())); err != nil {
				return err
			}
		}
		return output.WriteData(w, f, documents)
	}
	return output.PrintList(w, f, resources, columns)
}

// kindList returns the document kinds for use in help text.
func kindList() string {
	return strings.Join(output.Wrap(strings.Join(apply.Kinds, ", ")+".", output.HelpWidth), "\n")
}
