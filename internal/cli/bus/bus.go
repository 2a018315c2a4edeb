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
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon bus" command.
func NewCommand(sess *session.Session) *cobra.Command {
	cmd := command.Group("bus", "Manage message buses for apps",
		`  argon bus create
  argon bus create orders --size 100GiB
  argon bus ls`,
		createCommand(sess), listCommand(sess), showCommand(sess), removeCommand(sess), runCommand(sess))
	cmd.Long = `A bus stores the streams, queues and objects of its project's apps on a volume.
Apps connect to /run/argon/nats.sock with any NATS JetStream client. Each sees
only its own streams, or those of the messaging group that it has joined with
--messaging-group. A bus runs only on servers with the vote role.

A bus is a singleton app: use "argon app" to read its logs or change its memory
limit.`
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.CreateBusRequest{}
	size, memory, limit := cliflag.DiskSize(), cliflag.MemorySize(256<<20), cliflag.DiskSize()
	var wait cliflag.Wait
	cmd := &cobra.Command{
		Use: "create [NAME]", Short: "Create a message bus",
		Long: `Creates a bus and its volume. Apps use the bus named "default" implicitly, and
reach others as the JetStream domain NAME. Additional buses add capacity and
throughput.`,
		Example: "  argon bus create\n  argon bus create orders --size 100GiB --replicas 3",
		Args:    command.TakesOptional("NAME"),
	}
	f := cliflag.AddFormat(cmd)
	wait.Add(cmd)
	cmd.Flags().Var(&size, "size", "size of the message bus's volume (default 10GiB)")
	cmd.Flags().Var(&limit, "limit", "maximum data that each app can store on the message bus (default: two thirds of --size)")
	cmd.Flags().Uint32Var(&req.Replicas, "replicas", 2, "store `N` replicas of the message bus's volume")
	cmd.Flags().Var(&memory, "memory", "memory limit of the message bus")
	cmd.Flags().StringVar(&req.Zone, "zone", "", "run the message bus only on servers in `ZONE`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = cmp.Or(append(args, bus.DefaultName)...)
		req.SizeBytes, req.MemoryBytes, req.LimitBytes = size.Bytes, memory.Bytes, limit.Bytes
		if _, err := session.CallWithProgress(ctx, sess, "creating bus "+req.GetName(), c.Apps.CreateBus, req); err != nil {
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
	cmd := &cobra.Command{Use: "ls", Short: "List message buses", Example: "  argon bus ls", Args: command.NoArgs}
	return crud.PrintList(sess, cmd, busColumns, func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.App, error) {
		return buses(ctx, c)
	})
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a message bus", Example: "  argon bus show default",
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
		Use: "rm NAME...", Short: "Remove message buses and keep their volumes",
		Long: `Removes buses. Each bus's volume is kept with all its messages, and a new bus
with the same name reuses it.`,
		Example: "  argon bus rm orders --force",
		Args:    command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, busNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove the message bus even if it is running")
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

// runCommand returns the hidden command that is executed inside the container of a bus.
func runCommand(sess *session.Session) *cobra.Command {
	limit := cliflag.DiskSize()
	cmd := &cobra.Command{
		Use: "run DIR", Short: "Run a message bus that stores its data in a directory",
		Example: "  argon bus run /data", Hidden: true, Args: command.Takes("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return bus.Run(cmd.Context(), bus.Options{
				Name: os.Getenv("ARGON_APP"), Dir: args[0], Limit: int64(limit.Bytes), HealthPort: bus.HealthPort,
				Link: fmt.Sprintf("127.0.0.1:%d", bus.LinkPort), Accounts: filepath.Join(services.Dir, bus.AccountsName),
				Log: slog.New(slog.NewTextHandler(sess.Err, nil)),
			})
		},
	}
	cmd.Flags().Var(&limit, "limit", "storage limit per app")
	return cmd
}

func buses(ctx context.Context, c *client.Client) ([]*argonv1.App, error) {
	req := &argonv1.ListResourcesRequest{Filter: map[string]string{"spec.template.container.bus": "true"}}
	return client.Find[*argonv1.App](ctx, c, req)
}

func busOf(ctx context.Context, c *client.Client, name string) (*argonv1.App, error) {
	res, err := client.Get[*argonv1.App](ctx, c, name)
	if err == nil && !res.GetSpec().GetTemplate().GetContainer().GetBus() {
		err = fmt.Errorf("app %s is not a message bus: see `argon bus ls`", name)
	}
	return res, err
}

func busNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := buses(ctx, c)
	return completion.RecordNames(list, func(bus *argonv1.App) *argonv1.App { return bus }), err
}

var busColumns = []output.Column[*argonv1.App]{
	output.Text("name", func(v *argonv1.App) string { return v.GetMeta().GetName() }),
	{Name: "state", Value: func(v *argonv1.App) output.Cell {
		for _, m := range v.GetStatus().GetInstances() {
			return app.InstanceSummary(m)
		}
		return output.Plain("")
	}},
	{Name: "server", Value: func(v *argonv1.App) output.Cell {
		var at []string
		for _, m := range v.GetStatus().GetInstances() {
			at = append(at, m.GetStatus().GetServerName())
		}
		return output.Plain(strings.Join(at, ","))
	}},
	{Name: "size", Value: func(v *argonv1.App) output.Cell {
		var size uint64
		for _, volume := range v.GetSpec().GetVolumes() {
			size += volume.GetSizeBytes()
		}
		return output.Plain(output.Bytes(size))
	}},
	{Name: "problem", Value: func(v *argonv1.App) output.Cell {
		return output.Cell{Text: v.GetStatus().GetProblem(), Color: output.Yellow}
	}},
}
