package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon dev" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var dir string
	cmd := command.Group("dev", "Run a development cluster on this host",
		`  argon dev up --servers 3
  argon dev ls
  argon dev kill s1      # a power cut
  argon dev start s1
  argon dev down`)
	cmd.Long = `Runs a cluster of real servers on this host. Each server has its own directory
and loopback address. With --netns (as root), each runs in its own network
namespace, so that links can be cut. Use the cluster with the usual commands:

  argon --dir DIR/s1 status`
	cmd.PersistentFlags().StringVar(&dir, "dir", "", "the cluster's directory (default ~/.cache/argon-dev)")
	completion.Files(cmd, "dir")
	// find opens the cluster when a command runs.
	find := func() (*devcluster.Cluster, error) {
		path, err := devDir(dir)
		if err != nil {
			return nil, err
		}
		return devcluster.Open(path)
	}
	cmd.AddCommand(
		upCommand(sess, &dir), listCommand(sess, find), downCommand(sess, find), startCommand(sess, find),
		killCommand(sess, find), pauseCommand(sess, find), resumeCommand(sess, find),
		cutCommand(find), healCommand(find))
	return cmd
}

// findCluster opens the dev cluster that the flags name.
type findCluster func() (*devcluster.Cluster, error)

func devDir(flag string) (string, error) {
	if flag != "" {
		return flag, nil
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", errors.New("dev: no home directory: specify the cluster's directory with --dir")
	}
	return filepath.Join(cache, "argon-dev"), nil
}

func upCommand(sess *session.Session, dir *string) *cobra.Command {
	var o devcluster.Options
	cmd := &cobra.Command{
		Use:   "up",
		Short: "Start servers and form a cluster",
		Example: `  argon dev up --servers 3
  argon dev up --servers 3 --witness --dir /tmp/try
  sudo argon dev up --servers 5 --netns`,
		Args: command.NoArgs,
	}
	cmd.Flags().IntVar(&o.Servers, "servers", 3, "number of servers")
	cmd.Flags().BoolVar(&o.Witness, "witness", false, "make the last server a witness, which counts for quorum but runs no workloads")
	cmd.Flags().BoolVar(&o.Netns, "netns", false, "run each server in its own network namespace (requires root; apps need it)")
	cmd.Flags().BoolVar(&o.IPv6, "ipv6", false, "give servers only IPv6 addresses (requires --netns)")
	cmd.Flags().BoolVar(&o.Zones, "zones", false, "spread the servers over up to eight zones")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		var err error
		if o.Dir, err = devDir(*dir); err != nil {
			return err
		}
		p := sess.StartProgress("starting servers")
		o.Progress = p.Set
		began := sess.Now()
		c, err := devcluster.Up(cmd.Context(), o)
		p.Stop()
		if err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "%s up after %.1fs\n\n", english.Plural(o.Servers, "server", ""), sess.Now().Sub(began).Seconds())
		if err := printDevServers(sess, c); err != nil {
			return err
		}
		fmt.Fprintf(sess.Out, "\nto use them: argon --dir %s status\nto stop them: argon dev down%s\n", c.Servers()[0].Dir, dirFlag(*dir))
		if o.Netns {
			fmt.Fprintf(sess.Out, "to reach them with a browser or curl: ip netns exec %s COMMAND\n", c.ClientNamespace())
		}
		return printLoginLink(cmd.Context(), sess, c.Servers()[0])
	}
	return cmd
}

func printLoginLink(ctx context.Context, sess *session.Session, s *devcluster.Server) error {
	c, err := s.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	link, err := c.Auth.CreateLoginLink(ctx, &argonv1.CreateLoginLinkRequest{})
	if err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "web console: %s\n", link.GetUrl())
	return nil
}

func dirFlag(dir string) string {
	if dir == "" {
		return ""
	}
	return " --dir " + dir
}

func listCommand(sess *session.Session, find findCluster) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "ls",
		Short:   "List the servers of the dev cluster",
		Example: "  argon dev ls\n  argon dev ls -o json | jq -r '.[].directory'",
		Args:    command.NoArgs,
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = func(*cobra.Command, []string) error {
		c, err := find()
		if err != nil {
			return err
		}
		if *f == output.Table {
			return printDevServers(sess, c)
		}
		list := make([]map[string]string, 0, len(c.Servers()))
		for _, s := range c.Servers() {
			record := make(map[string]string)
			for _, column := range devColumns {
				record[column.Name] = column.Value(s).Text
			}
			list = append(list, record)
		}
		return output.WriteData(sess.Out, *f, list)
	}
	return cmd
}

func printDevServers(sess *session.Session, c *devcluster.Cluster) error {
	return output.WriteTable(output.NewSheet(sess.Out), c.Servers(), devColumns)
}

var devColumns = []output.Column[*devcluster.Server]{
	output.Text("name", func(s *devcluster.Server) string { return s.Name }),
	{Name: "processes", Value: devCondition},
	{Name: "links", Value: devLinks},
	output.Text("address", func(s *devcluster.Server) string { return s.Address }),
	output.Text("directory", func(s *devcluster.Server) string { return s.Dir }),
}

func devLinks(s *devcluster.Server) output.Cell {
	switch {
	case s.IsCut:
		return output.Cell{Text: "cut", Color: output.Red}
	case len(s.CutFrom) > 0:
		return output.Cell{Text: "blocked to " + strings.Join(s.CutFrom, ","), Color: output.Yellow}
	}
	return output.Plain("connected")
}

func devCondition(s *devcluster.Server) output.Cell {
	condition, err := s.Condition()
	if err != nil {
		return output.Cell{Text: err.Error(), Color: output.Red}
	}
	switch condition {
	case "running":
		return output.Cell{Text: condition, Color: output.Green}
	case "stopped":
		return output.Cell{Text: condition, Color: output.Red}
	}
	return output.Cell{Text: condition, Color: output.Yellow}
}

func downCommand(sess *session.Session, find findCluster) *cobra.Command {
	var keep bool
	cmd := &cobra.Command{
		Use:     "down",
		Short:   "Stop the dev cluster and remove its data",
		Example: "  argon dev down\n  argon dev down --keep-data   # keep directories and logs",
		Args:    command.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := find()
			if err != nil {
				return err
			}
			defer sess.StartProgress("stopping servers").Stop()
			return c.Down(cmd.Context(), devcluster.Keep(keep))
		},
	}
	cmd.Flags().BoolVar(&keep, "keep-data", false, "keep the servers' directories")
	return cmd
}

// serverCommand returns a command that acts on one server.
func serverCommand(
	sess *session.Session, find findCluster, use, short, example string, do func(context.Context, *devcluster.Server) error,
) *cobra.Command {
	return &cobra.Command{
		Use:               use + " NAME",
		Short:             short,
		Example:           example,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completeDev(find),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := find()
			if err != nil {
				return err
			}
			s, err := c.Server(args[0])
			if err != nil {
				return err
			}
			defer sess.StartProgress(use + " " + args[0]).Stop()
			return do(cmd.Context(), s)
		},
	}
}

func completeDev(find findCluster) cobra.CompletionFunc {
	return func(*cobra.Command, []string, string) ([]cobra.Completion, cobra.ShellCompDirective) {
		c, err := find()
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var names []string
		for _, s := range c.Servers() {
			names = append(names, s.Name)
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

func startCommand(sess *session.Session, find findCluster) *cobra.Command {
	return serverCommand(sess, find, "start", "Start a server that was killed", "  argon dev start s1",
		func(ctx context.Context, s *devcluster.Server) error { return s.Start(ctx) })
}

func resumeCommand(sess *session.Session, find findCluster) *cobra.Command {
	return serverCommand(sess, find, "resume", "Resume a paused server", "  argon dev resume s1",
		func(_ context.Context, s *devcluster.Server) error { return s.Resume() })
}

func killCommand(sess *session.Session, find findCluster) *cobra.Command {
	var only []string
	cmd := serverCommand(sess, find, "kill", "Kill all processes of a server at once, like a power cut",
		"  argon dev kill s1\n  argon dev kill s1 --only daemon",
		func(ctx context.Context, s *devcluster.Server) error { return s.Kill(ctx, parts(only)...) })
	addOnly(cmd, &only)
	return cmd
}

func pauseCommand(sess *session.Session, find findCluster) *cobra.Command {
	var only []string
	cmd := serverCommand(sess, find, "pause", "Pause all processes of a server with SIGSTOP",
		"  argon dev pause s1\n  argon dev pause s1 --only guests",
		func(ctx context.Context, s *devcluster.Server) error { return s.Pause(ctx, parts(only)...) })
	addOnly(cmd, &only)
	return cmd
}

// addOnly adds the --only flag, which limits a fault to some of a server's processes.
func addOnly(cmd *cobra.Command, only *[]string) {
	words := []string{string(devcluster.Supervisor), string(devcluster.Daemon), string(devcluster.Guests)}
	all := strings.Join(words, ", ")
	cmd.Flags().StringSliceVar(only, "only", nil, "affect only these `PROCESSES`: "+all)
	completion.Words(cmd, "only", words...)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		for _, word := range *only {
			if !slices.Contains(words, word) {
				return command.Usagef(cmd, "invalid --only %s (want one of %s)", word, all)
			}
		}
		return nil
	}
}

func parts(words []string) []devcluster.Part {
	list := make([]devcluster.Part, len(words))
	for i, w := range words {
		list[i] = devcluster.Part(w)
	}
	return list
}

func cutCommand(find findCluster) *cobra.Command {
	var oneWay bool
	cmd := linkCommand(find, "cut", "Cut a server off the main network, or off one other server",
		`  argon dev cut s1
  argon dev cut s1 s2             # only between these two
  argon dev cut s1 s2 --one-way   # only from s1 to s2`,
		(*devcluster.Server).Cut,
		func(ctx context.Context, from, to *devcluster.Server) error {
			if err := from.Mute(ctx, to); err != nil || oneWay {
				return err
			}
			return to.Mute(ctx, from)
		})
	cmd.Flags().BoolVar(&oneWay, "one-way", false, "drop only the traffic from the first server to the second")
	return cmd
}

func healCommand(find findCluster) *cobra.Command {
	return linkCommand(find, "heal", "Restore network links that were cut", "  argon dev heal s1\n  argon dev heal s1 s2",
		(*devcluster.Server).Heal,
		func(ctx context.Context, from, to *devcluster.Server) error {
			return errors.Join(from.Unmute(ctx, to), to.Unmute(ctx, from))
		})
}

// linkCommand returns a command that acts on all links of one server, or on the link between two
// servers.
func linkCommand(find findCluster, use, short, example string,
	one func(*devcluster.Server, context.Context) error,
	pair func(ctx context.Context, from, to *devcluster.Server) error,
) *cobra.Command {
	return &cobra.Command{
		Use:     use + " NAME [NAME]",
		Short:   short,
		Long:    short + ".\nRequires a cluster that was started with --netns.",
		Example: example,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 2 && args[0] == args[1] {
				return command.Usagef(cmd, "%s and %s are the same server", args[0], args[1])
			}
			return command.TakesOptional("NAME", "NAME")(cmd, args)
		},
		ValidArgsFunction: completeDev(find),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := find()
			if err != nil {
				return err
			}
			servers := make([]*devcluster.Server, len(args))
			for i, name := range args {
				if servers[i], err = c.Server(name); err != nil {
					return err
				}
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), linkTimeout)
			defer cancel()
			if len(servers) == 1 {
				return one(servers[0], ctx)
			}
			return pair(ctx, servers[0], servers[1])
		},
	}
}

// linkTimeout bounds the time to change a link.
const linkTimeout = 10 * time.Second
