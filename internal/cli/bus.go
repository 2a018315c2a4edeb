package cli

import (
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
)

func (a *session) busCommand() *cobra.Command {
	cmd := group("bus", "What keeps programs' messages: streams, queues, objects",
		`  argon bus create
  argon bus create orders --size 100GiB
  argon bus ls`,
		a.busCreateCommand(), a.busListCommand(), a.busShowCommand(), a.busRemoveCommand(), a.busRunCommand())
	cmd.Long = `A bus keeps messages for programs on a volume. Each program reaches it at
/run/argon/nats.sock, with any client of NATS's JetStream, and sees its own
streams only, or those of the messaging group that it has joined with --messaging-group.
A bus runs only on servers with the vote role.

A bus is a program of one copy: "argon app" has its logs, and changes its
memory.`
	return cmd
}

func (a *session) busCreateCommand() *cobra.Command {
	container := &argonv1.Container{Bus: true}
	volume := &argonv1.AppVolume{}
	req := &argonv1.CreateAppRequest{Spec: &argonv1.AppSpec{
		Singleton: true, Instances: 1, Template: &argonv1.MachineSpec{Container: container}, Volumes: []*argonv1.AppVolume{volume},
	}}
	size, memory, limit := diskSize(), memorySize(256<<20), diskSize()
	var wait waitFlags
	cmd := &cobra.Command{
		Use: "create [NAME]", Short: "Make a bus",
		Long: `Makes a bus, and a volume for it. Programs use the one called "default" without
naming it, and others as JetStream's domain NAME: more buses keep more, and
take more at a time.`,
		Example: "  argon bus create\n  argon bus create orders --size 100GiB --replicas 3",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return nil
			}
			return takes("NAME")(cmd, args)
		},
	}
	f := addFormat(cmd)
	wait.add(cmd)
	cmd.Flags().Var(&size, "size", "how much it can keep (default 10GiB)")
	cmd.Flags().Var(&limit, "limit", "the most that one program can store (default: two thirds of --size)")
	cmd.Flags().Uint32Var(&volume.Replicas, "replicas", 2, "on so many servers, `N`")
	cmd.Flags().Var(&memory, "memory", "for its process")
	cmd.Flags().StringVar(&req.Spec.Zone, "zone", "", "run it only on servers of this `ZONE`")
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		req.Name = firstOf(append(args, bus.Standard)...)
		volume.SizeBytes, req.Spec.Template.MemoryBytes = size.bytes, memory.bytes
		if limit.bytes > 0 {
			container.Arguments = []string{fmt.Sprintf("--limit=%dMiB", limit.bytes>>20)}
		}
		if _, err := waiting(ctx, a, "making bus "+req.GetName(), c.Apps.CreateApp, req); err != nil {
			return err
		}
		v, err := a.followApp(ctx, c, req.GetName(), 0, wait)
		if err != nil {
			return err
		}
		return printOne(a, *f, v, busColumns)
	})
	return cmd
}

func (a *session) busListCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List the buses", Example: "  argon bus ls", Args: noArgs}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := buses(ctx, c)
		if err != nil {
			return err
		}
		return printList(a, *f, list, busColumns)
	})
	return cmd
}

func (a *session) busShowCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show one bus", Example: "  argon bus show default",
		Args: takes("NAME"), ValidArgsFunction: a.complete(busNames),
	}
	f := addFormat(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := busOf(ctx, c, args[0])
		if err != nil {
			return err
		}
		return showOne(a, *f, v, busColumns, appDetails)
	})
	return cmd
}

func (a *session) busRemoveCommand() *cobra.Command {
	var force bool
	var confirm confirmFlag
	cmd := &cobra.Command{
		Use: "rm NAME...", Short: "Remove buses; their volumes stay",
		Long: `Removes buses. Each leaves its volume, with all messages: a bus that is made
with the same name has them again.`,
		Example: "  argon bus rm orders --force",
		Args:    takesSome("NAME"), ValidArgsFunction: a.completeEach(busNames),
	}
	cmd.Flags().BoolVar(&force, "force", false, "also when it runs")
	confirm.add(cmd)
	cmd.RunE = a.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		return a.forEach(args, "bus %s removed", func(name string) error {
			if _, err := busOf(ctx, c, name); err != nil {
				return err
			}
			return a.removeApp(ctx, c, name, force, confirm)
		})
	})
	return cmd
}

// busRunCommand is the program of a bus. Nobody else needs it.
func (a *session) busRunCommand() *cobra.Command {
	limit := diskSize()
	cmd := &cobra.Command{
		Use: "run DIR", Short: "Keep messages in a directory", Example: "  argon bus run /data", Hidden: true, Args: takes("DIR"),
		RunE: func(cmd *cobra.Command, args []string) error {
			return bus.Run(cmd.Context(), bus.Options{
				Name: os.Getenv("ARGON_APP"), Dir: args[0], Limit: int64(limit.bytes), HealthPort: bus.HealthPort,
				Link: fmt.Sprintf("127.0.0.1:%d", bus.LinkPort), Accounts: filepath.Join(services.Dir, bus.AccountsName),
				Log: slog.New(slog.NewTextHandler(a.err, nil)),
			})
		},
	}
	cmd.Flags().Var(&limit, "limit", "how much one program can have")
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
		err = fmt.Errorf("program %s is no bus: see `argon bus ls`", name)
	}
	return res.GetApp(), err
}

func busNames(ctx context.Context, c *client.Client) ([]string, error) {
	list, err := buses(ctx, c)
	return collect(list, (*argonv1.AppView).GetApp), err
}

var busColumns = []column[*argonv1.AppView]{
	{"name", func(v *argonv1.AppView) cell { return plain(v.GetApp().GetMeta().GetName()) }},
	{"state", func(v *argonv1.AppView) cell {
		for _, m := range v.GetInstances() {
			return copyState(m)
		}
		return plain("")
	}},
	{"server", func(v *argonv1.AppView) cell {
		var at []string
		for _, m := range v.GetInstances() {
			at = append(at, m.GetServerName())
		}
		return plain(strings.Join(at, ","))
	}},
	{"size", func(v *argonv1.AppView) cell {
		var size uint64
		for _, volume := range v.GetApp().GetSpec().GetVolumes() {
			size += volume.GetSizeBytes()
		}
		return plain(formatBytes(size))
	}},
	{"problem", func(v *argonv1.AppView) cell { return cell{v.GetApp().GetProblem(), yellow} }},
}
