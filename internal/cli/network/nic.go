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

// confirmNIC asks whether bridges may be made, where what was named as one is a network card.
func confirmNIC(ctx context.Context, sess *session.Session, c *client.Client, lan *argonv1.Bridged, sure confirm.Flag, f output.Format) error {
	if lan.GetVlan() != 0 {
		return nil // it has a bridge without addresses
	}
	servers, err := query.ListServers(ctx, c)
	if err != nil {
		return err
	}
	lines := whatMoves(servers, lan.GetBridge())
	if len(lines) == 0 {
		return nil
	}
	if f != output.Table && !sure.Yes {
		return fmt.Errorf("%s is a network card, whose addresses would move to a bridge: give --yes if they may", lan.GetBridge())
	}
	lan.Nic = true
	return confirm.Ask(ctx, sess, sure, lines, lan.GetBridge())
}

// whatMoves says what becomes of the servers' addresses if a network card gets bridges; nothing
// if it is a bridge already, or no server has it.
func whatMoves(servers []*argonv1.ServerView, name string) []string {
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
	lines := []string{fmt.Sprintf("%s is a network card. These servers make a bridge, which takes over its addresses: %s.", name, strings.Join(all, ", "))}
	if len(own) > 0 {
		lines = append(lines,
			fmt.Sprintf("By %s others reach these servers themselves: %s.", name, strings.Join(own, ", ")),
			"Connections go on. If other servers do not answer any more, all is taken back within seconds.",
			fmt.Sprintf("Firewall rules of a host that name %s have to name the bridge as well.", name))
	}
	return lines
}
