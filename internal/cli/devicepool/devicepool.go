// Package devicepool implements "argon device-pool", which manages PCI and USB passthrough.
package devicepool

import (
	"context"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon device-pool" command.
func NewCommand(sess *session.Session) *cobra.Command {
	return command.Group("device-pool", "Pass PCI and USB devices through to machines",
		`  argon device-pool devices
  argon device-pool create gpu --pci 10de:2204
  argon machine create render --image debian --host-device gpu`,
		devicesCommand(sess), createCommand(sess), listCommand(sess), showCommand(sess), setCommand(sess), removeCommand(sess))
}

// specFields maps each flag to its field in a DevicePoolSpec.
var specFields = map[string]string{"pci": "pci_ids", "usb": "usb_ids", "location": "locations", "grant": "projects", "description": "description"}

func addSpecFlags(cmd *cobra.Command) *argonv1.DevicePoolSpec {
	spec, flags := &argonv1.DevicePoolSpec{}, cmd.Flags()
	flags.StringSliceVar(&spec.PciIds, "pci", nil, "include the PCI devices with the ID `VENDOR:DEVICE` (repeatable)")
	flags.StringSliceVar(&spec.UsbIds, "usb", nil, "include the USB devices with the ID `VENDOR:PRODUCT` (repeatable)")
	flags.StringSliceVar(&spec.Locations, "location", nil, "include only the devices at `SERVER[/ADDRESS]` (repeatable)")
	flags.StringSliceVar(&spec.Projects, "grant", nil, "let the editors of `PROJECT` use the pool (repeatable)")
	flags.StringVar(&spec.Description, "description", "", "description of the pool")
	return spec
}

func devicesCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "devices", Short: "List the PCI and USB devices of the servers", Example: "  argon device-pool devices --on s2", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListHostDevicesRequest{}
	cliflag.AddServerFilter(sess, cmd, &req.Server, "list only the devices of `SERVER`")
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := query.Collect(client.All(ctx, c.DevicePools.ListHostDevices, req, (*argonv1.ListHostDevicesResponse).GetDevices))
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, all, deviceColumns)
	})
	return cmd
}

func createCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Define a pool of interchangeable devices",
		Long: `Defines a pool by device IDs. A machine that uses the pool gets one free device
when it starts, and can restart on any server that has one. A device that the
host is using is never taken.`,
		Example: `  argon device-pool create gpu --pci 10de:2204 --grant research
  argon device-pool create dongle --usb 0529:0001 --location s1/1-2 --location s2`,
		Args: command.Takes("NAME"),
	}
	f, spec := cliflag.AddFormat(cmd), addSpecFlags(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.DevicePools.CreateDevicePool(ctx, &argonv1.CreateDevicePoolRequest{Name: args[0], Spec: spec})
		if err != nil {
			return err
		}
		if res.GetPool().GetFree() == 0 {
			sess.Warn([]string{"the pool has no usable device yet: see `argon device-pool devices`"})
		}
		return output.PrintOne(sess.Out, *f, res.GetPool(), columns)
	})
	return cmd
}

func listCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{Use: "ls", Short: "List device pools", Example: "  argon device-pool ls", Args: command.NoArgs}
	f, req := cliflag.AddFormat(cmd), &argonv1.ListDevicePoolsRequest{}
	cliflag.AddPrefixFilter(cmd, &req.NamePrefix)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := list(ctx, c, req)
		if err != nil {
			return err
		}
		return output.PrintList(sess.Out, *f, all, columns)
	})
	return cmd
}

func showCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NAME", Short: "Show a pool and its devices", Example: "  argon device-pool show gpu",
		Args: command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, names),
	}
	f := cliflag.AddFormat(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		res, err := c.DevicePools.GetDevicePool(ctx, &argonv1.GetDevicePoolRequest{Name: args[0]})
		if err != nil {
			return err
		}
		return output.ShowOne(sess.Out, *f, res.GetPool(), columns, details(res.GetPool()))
	})
	return cmd
}

func setCommand(sess *session.Session) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change the devices or grants of a pool",
		Long:    "Replaces the given lists. An empty value clears a list. Running machines keep\ntheir devices.",
		Example: "  argon device-pool set gpu --grant research,video",
		Args:    command.Takes("NAME"), ValidArgsFunction: completion.Args(sess, names),
	}
	f, spec := cliflag.AddFormat(cmd), addSpecFlags(cmd)
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		mask := &fieldmaskpb.FieldMask{}
		for flag, field := range specFields {
			if cmd.Flags().Changed(flag) {
				mask.Paths = append(mask.Paths, field)
			}
		}
		if len(mask.GetPaths()) == 0 {
			return command.Usagef(cmd, "specify at least one setting to change")
		}
		res, err := c.DevicePools.SetDevicePool(ctx, &argonv1.SetDevicePoolRequest{Name: args[0], Spec: spec, UpdateMask: mask})
		if err != nil {
			return err
		}
		return output.PrintOne(sess.Out, *f, res.GetPool(), columns)
	})
	return cmd
}

func removeCommand(sess *session.Session) *cobra.Command {
	return &cobra.Command{
		Use: "rm NAME...", Short: "Remove device pools that no machine uses", Example: "  argon device-pool rm gpu",
		Args: command.TakesSome("NAME"), ValidArgsFunction: completion.Each(sess, names),
		RunE: sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			return sess.ForEach(args, "device pool %s removed", func(name string) error {
				_, err := c.DevicePools.RemoveDevicePool(ctx, &argonv1.RemoveDevicePoolRequest{Name: name})
				return err
			})
		}),
	}
}

func list(ctx context.Context, c *client.Client, req *argonv1.ListDevicePoolsRequest) ([]pool, error) {
	return query.Collect(client.All(ctx, c.DevicePools.ListDevicePools, req, (*argonv1.ListDevicePoolsResponse).GetPools))
}

func names(ctx context.Context, c *client.Client) ([]string, error) {
	all, err := list(ctx, c, &argonv1.ListDevicePoolsRequest{})
	return completion.RecordNames(all, pool.GetPool), err
}
