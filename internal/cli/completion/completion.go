package completion

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// lookupTimeout bounds how long the shell waits for names.
const lookupTimeout = time.Second

// Lister lists the names of one kind of record.
type Lister func(ctx context.Context, c *client.Client) ([]string, error)

// Args completes each positional argument with the names from the corresponding Lister.
func Args(sess *session.Session, kinds ...Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) >= len(kinds) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return Lookup(sess, cmd, kinds[len(args)])
	}
}

// Each completes any number of arguments, omitting names that were already given.
func Each(sess *session.Session, list Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		found, directive := Lookup(sess, cmd, list)
		return slices.DeleteFunc(found, func(name string) bool { return slices.Contains(args, name) }), directive
	}
}

// ThenFiles completes the first argument with the names from list, and all later arguments with
// file names.
func ThenFiles(sess *session.Session, list Lister) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
		switch {
		case len(args) > 0:
			return files(cmd, args, typed)
		case list == nil: // The user chooses a new name.
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return Lookup(sess, cmd, list)
	}
}

func Lookup(sess *session.Session, cmd *cobra.Command, list Lister) ([]cobra.Completion, cobra.ShellCompDirective) {
	if err := sess.Prepare(cmd); err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	c, err := sess.Dial()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), lookupTimeout)
	defer cancel()
	found, err := list(ctx, c)
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return found, cobra.ShellCompDirectiveNoFileComp
}

// Flag completes a flag's value with names.
func Flag(sess *session.Session, cmd *cobra.Command, flag string, list Lister) {
	_ = cmd.RegisterFlagCompletionFunc(flag,
		func(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
			return Lookup(sess, cmd, list)
		})
}

func ServerNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.ListServers(ctx, c)
	return RecordNames(list, (*argonv1.ServerView).GetServer), err
}

// SnapshotPaths lists snapshots as VOLUME/NAME.
func SnapshotPaths(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Snapshots.ListSnapshots, &argonv1.ListSnapshotsRequest{},
		(*argonv1.ListSnapshotsResponse).GetSnapshots))
	var paths []string
	for _, s := range list {
		paths = append(paths, s.GetVolume()+"/"+s.GetSnapshot().GetName())
	}
	return paths, err
}

func TokenIDs(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Cluster.ListTokens, &argonv1.ListTokensRequest{}, (*argonv1.ListTokensResponse).GetTokens))
	var ids []string
	for _, t := range list {
		ids = append(ids, t.GetId())
	}
	return ids, err
}

func ClientNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Cluster.ListClients, &argonv1.ListClientsRequest{},
		(*argonv1.ListClientsResponse).GetClients))
	var names []string
	for _, one := range list {
		if one.GetRevoked() == nil && !slices.Contains(names, one.GetClient()) {
			names = append(names, one.GetClient())
		}
	}
	return names, err
}

// RecordNames returns the names of a list of records or views.
func RecordNames[V any, R interface{ GetMeta() *argonv1.Meta }](views []V, record func(V) R) []string {
	list := make([]string, len(views))
	for i, v := range views {
		list[i] = record(v).GetMeta().GetName()
	}
	return list
}

// Files completes the values of the given flags with files.
func Files(cmd *cobra.Command, flags ...string) {
	for _, flag := range flags {
		_ = cmd.RegisterFlagCompletionFunc(flag, files)
	}
}

// Words completes a flag's value with a fixed list of words.
func Words(cmd *cobra.Command, flag string, words ...string) {
	_ = cmd.RegisterFlagCompletionFunc(flag, cobra.FixedCompletions(words, cobra.ShellCompDirectiveNoFileComp))
}

func files(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
	return nil, cobra.ShellCompDirectiveDefault
}

// SetUp disables file completion except where a command requests it, and adds examples to cobra's
// completion command so that it matches the other commands.
func SetUp(root *cobra.Command) {
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	root.InitDefaultCompletionCmd()
	Files(root, "dir", "socket", "certs")
	for _, cmd := range root.Commands() {
		if cmd.Name() != "completion" {
			continue
		}
		cmd.Example = "  source <(argon completion bash)"
		cmd.Args, cmd.RunE, cmd.Annotations = command.NoArgs, command.NeedsCommand, map[string]string{command.GroupAnnotation: "yes"}
		for _, shell := range cmd.Commands() {
			shell.Example = "  argon completion " + shell.Name()
		}
	}
}

func CheckpointNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := query.Collect(client.All(ctx, c.Checkpoints.ListCheckpoints, &argonv1.ListCheckpointsRequest{},
		(*argonv1.ListCheckpointsResponse).GetCheckpoints))
	return RecordNames(list, (*argonv1.CheckpointView).GetCheckpoint), err
}

// Names lists the names of the resources of the kind R.
func Names[R schema.Object](ctx context.Context, c *client.Client) ([]string, error) {
	all, err := client.List[R](ctx, c, "", nil)
	return RecordNames(all, func(r R) R { return r }), err
}
