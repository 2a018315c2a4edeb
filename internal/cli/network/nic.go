package network

import (
	"context"
	"fmt"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/confirm"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// confirmNIC asks for confirmation if --bridge names a NIC instead of an existing bridge. In that
// case each server would create a bridge and add the NIC to it.
func confirmNIC(
	ctx context.Context, sess *session.Session, c *client.Client, lan *argonv1.Bridged, sure confirm.Flag, f output.Format,
) error {
	if lan.GetVlan() != 0 {
		return nil // a VLAN's bridge has no addresses
	}
	servers, err := query.ListServers(ctx, c)
	if err != nil {
		return err
	}
	lines := nicWarnings(servers, lan.GetBridge())
	if len(lines) == 0 {
		return nil
	}
	if f != output.Table && !sure.Yes {
		return fmt.Errorf("%s is a NIC whose addresses would move to a bridge: pass --yes to confirm", lan.GetBridge())
	}
	lan.Nic = true
	return confirm.Ask(ctx, sess, sure, lines, lan.GetBridge())
}

// nicWarnings describes what happens to each server's addresses if the named NIC is added to a
// bridge. It returns nil if the name is already a bridge or no server has such a NIC.
func nicWarnings(servers []*argonv1.ServerView, name string) []string {
	var all, own []string
	for _, v := range servers {
		s := v.GetServer()
		nic := record.NIC(s, name)
		if nic == nil && slices.Contains(s.GetBridges(), name) {
			return nil
		}
		if nic != nil {
			all = append(all, s.GetMeta().GetName())
		}
		if nic.GetOwn() {
			own = append(own, s.GetMeta().GetName())
		}
	}
	if len(all) == 0 {
		return nil
	}
	lines := []string{
		fmt.Sprintf("%s is a NIC. These servers will create a bridge that takes over its addresses: %s.",
			name, strings.Join(all, ", ")),
	}
	if len(own) > 0 {
		lines = append(lines,
			fmt.Sprintf("%s carries the cluster address of these servers: %s.", name, strings.Join(own, ", ")),
			"Existing connections are kept. If other servers stop responding, the change is reverted within seconds.",
			fmt.Sprintf("Host firewall rules that match %s must also match the bridge.", name))
	}
	return lines
}
