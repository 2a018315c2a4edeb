// Package devicepool implements "argon device-pool", which manages PCI and USB passthrough.
package devicepool

import (
	"context"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/crud"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewCommand returns the "argon device-pool" command.
func NewCommand(sess *session.Session) *cobra.Command {
	pools := crud.Commands[pool]{Session: sess, Columns: columns, Details: details}
	return command.Group("device-pool", "Pass PCI and USB devices through to machines",
		`  argon device-pool devices
  argon device-pool create gpu --pci 10de:2204
  argon machine create render --image debian --host-device gpu`,
		devicesCommand(sess),
		createCommand(pools),
		pools.List(&cobra.Command{Short: "List device pools", Example: "  argon device-pool ls"}),
		pools.Show(&cobra.Command{Short: "Show a pool and its devices", Example: "  argon device-pool show gpu"}),
		setCommand(pools),
		pools.Remove(&cobra.Command{Short: "Remove device pools that no machine uses", Example: "  argon device-pool rm gpu"}),
	)
}

// specFields maps each flag to its field in a DevicePoolSpec.
var specFields = map[string]string{
	"pci": "pci_ids", "usb": "usb_ids", "location": "locations", "grant": "projects", "description": "description",
}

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
	cmd := &cobra.Command{
		Use: "devices", Short: "List the PCI and USB devices of the servers",
		Example: "  argon device-pool devices --on s2", Args: command.NoArgs,
	}
	req := &argonv1.ListHostDevicesRequest{}
	cliflag.AddServerFilter(sess, cmd, &req.Server, "list only the devices of `SERVER`")
	return crud.PrintList(sess, cmd, deviceColumns, func(ctx context.Context, c *client.Client, _ []string) ([]*argonv1.HostDeviceView, error) {
		return query.Collect(client.All(ctx, c.DevicePools.ListHostDevices, req, (*argonv1.ListHostDevicesResponse).GetDevices))
	})
}

func createCommand(pools crud.Commands[pool]) *cobra.Command {
	cmd := &cobra.Command{
		Short: "Define a pool of interchangeable devices",
		Long: `Defines a pool by device IDs. A machine that uses the pool gets one free device
when it starts, and can restart on any server that has one. A device that the
host is using is never taken.`,
		Example: `  argon device-pool create gpu --pci 10de:2204 --grant research
  argon device-pool create dongle --usb 0529:0001 --location s1/1-2 --location s2`,
	}
	return pools.Create(cmd, addSpecFlags(cmd))
}

func setCommand(pools crud.Commands[pool]) *cobra.Command {
	cmd := &cobra.Command{
		Short:   "Change the devices or grants of a pool",
		Long:    "Replaces the given lists. An empty value clears a list. Running machines keep\ntheir devices.",
		Example: "  argon device-pool set gpu --grant research,video",
	}
	return pools.Set(cmd, addSpecFlags(cmd), specFields, nil)
}
