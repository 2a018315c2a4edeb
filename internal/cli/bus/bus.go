package bus

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon bus" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("bus", "What keeps apps' messages: streams, queues, objects",
		`  argon bus create
  argon bus create orders --size 100GiB
  argon bus ls`,
		createCommand(sess), listCommand(sess), showCommand(sess), removeCommand(sess), runCommand(sess))
	cmd.Long = `A bus keeps messages for apps on a volume. Each app reaches it at
/run/argon/nats.sock, with any client of NATS's JetStream, and sees its own
streams only, or those of the messaging group that it has joined with
--messaging-group. A bus runs only on servers with the vote role.

A bus is an app of one instance: "argon app" has its logs, and changes its
memory.`
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.CreateBusRequest{}
	size, memory, limit := cliflag.DiskSize(), cliflag.MemorySize(256<<20), cliflag.DiskSize()
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "create [NAME]", Short: "Make a bus",
		Long: `Makes a bus, and a volume for it. Apps use the one called "default" without
naming it, and others as JetStream's domain NAME: more buses keep more, and
take more at a time.`,
		Example: "  argon bus create\n  argon bus create orders --size 100GiB --replicas 3",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return command.Takes("NAME")(cmd, args)
		},
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().Var(&size, "size", "how much it can keep (default 10GiB)")
	cmd.Flags().Var(&limit, "limit", "the most that one app can store (default: two thirds of --size)")
	cmd.Flags().Uint32Var(&req.Replicas, "replicas", 2, "on so many servers, `N`")
	cmd.Flags().Var(&memory, "memory", "for its process")
	cmd.Flags().StringVar(&req.Zone, "zone", "", "run it only on servers of this `ZONE`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = cmp.Or(append(args, bus.Standard)...)
		req.SizeBytes, req.MemoryBytes, req.LimitBytes = size.Bytes, memory.Bytes, limit.Bytes
		if _, err := session.CallWithProgress(ctx, sess, "making bus "+req.GetName(), c.Apps.CreateBus, req); err != nil {
			return err
		}
		v, err := app.Follow(ctx, sess, c, req.GetName(), 0, wait)
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, v, busColumns)
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the buses", Example: "  argon bus ls", Args: command.NoArgs}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := buses(ctx, c)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, list, busColumns)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show one bus", Example: "  argon bus show default",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, busNames),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := busOf(ctx, c, args[0])
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, v, busColumns, app.Details)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	var force bool
	var yes confirm.Flag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove buses; their volumes stay",
		Long: `Removes buses. Each leaves its volume, with all messages: a bus that is made
with the same name has them again.`,
		Example: "  argon bus rm orders --force",
		Args:    command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, busNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "also when it runs")
	yes.Add(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		return sess.ForEach(args, "bus %s removed", func(name string) error {
			if _, err := busOf(ctx, c, name); err != nil {
				return err
			}
			return app.Remove(ctx, sess, c, name, force, yes)
		})
	})
	return cmd
}

// runCommand is the program of a bus. Nobody else needs it.
func runCommand(sess *session.Session) *cobra.Command {
	limit := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use: "run DIR", Short: "Keep messages in a directory", Example: "  argon bus run /data", Hidden: true, Args: command.Takes("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return bus.Run(cmd.Context(), bus.Options{
				Name: os.Getenv("ARGON_APP"), Dir: args[0], Limit: int64(limit.Bytes), HealthPort: bus.HealthPort,
				Link: fmt.Sprintf("127.0.0.1:%d", bus.LinkPort), Accounts: filepath.Join(services.Dir, bus.AccountsName),
				Log: slog.New(slog.NewTextHandler(sess.Err, nil)),
			})
		},
	}
	cmd.Flags().Var(&limit, "limit", "how much one app can have")
	return cmd
}

func isBus(v *argonv1.AppView) bool {
	return v.GetApp().GetSpec().GetTemplate().GetContainer().GetBus()
}

func buses(ctx context.Context, c *client.Client) (list []*argonv1.AppView, err error) {
	for v, err := range client.All(ctx, c.Apps.ListApps, &argonv1.ListAppsRequest{}, (*argonv1.ListAppsResponse).GetApps) {
		if err != nil {
			return nil, err
		}
		if isBus(v) {
			list = append(list, v)
		}
	}
	return list, nil
}

func busOf(ctx context.Context, c *client.Client, name string) (*argonv1.AppView, error) {
	res, err := client.Call(ctx, c.Apps.GetApp, &argonv1.GetAppRequest{Name: name})
	if err == nil && !isBus(res.GetApp()) {
		err = fmt.Errorf("app %s is no bus: see `argon bus ls`", name)
	}
	return res.GetApp(), err
}

func busNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := buses(ctx, c)
	return completion.RecordNames(list, (*argonv1.AppView).GetApp), err
}

var busColumns = []output.Column[*argonv1.AppView]{
	{Name: "name", Value: func(v *argonv1.AppView) output.Cell { return output.Plain(v.GetApp().GetMeta().GetName()) }},
	{Name: "state", Value: func(v *argonv1.AppView) output.Cell {
		for _, m := range v.GetInstances() {
			return app.InstanceSummary(m)
		}
		return output.Plain("")
	}},
	{Name: "server", Value: func(v *argonv1.AppView) output.Cell {
		var at []string
		for _, m := range v.GetInstances() {
			at = append(at, m.GetServerName())
		}
		return output.Plain(strings.Join(at, ","))
	}},
	{Name: "size", Value: func(v *argonv1.AppView) output.Cell {
		var size uint64
		for _, volume := range v.GetApp().GetSpec().GetVolumes() {
			size += volume.GetSizeBytes()
		}
		return output.Plain(output.Bytes(size))
	}},
	{Name: "problem", Value: func(v *argonv1.AppView) output.Cell {
		return output.Cell{Text: v.GetApp().GetProblem(), Color: output.Yellow}
	}},
}
