package probe

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// daemon is a monitor in the output of "ceph mon dump", or an OSD in that of "ceph osd dump".
type daemon struct {
	Public struct {
		Addrvec []struct{ Addr string }
	} `json:"public_addrs"`
}

// Addresses sets the addresses of the cluster's monitors and OSDs in status. After an error, they are unchanged.
func Addresses(ctx context.Context, c *cephcli.Client, status *argonv1.StoreStatus) error {
	var maps struct{ Mons, OSDs []daemon }
	if err := errors.Join(c.JSON(ctx, &maps, "ceph", "mon", "dump"), c.JSON(ctx, &maps, "ceph", "osd", "dump")); err != nil {
		return err
	}
	var addresses []string
	for _, d := range slices.Concat(maps.Mons, maps.OSDs) {
		for _, entry := range d.Public.Addrvec {
			if at, err := netip.ParseAddrPort(entry.Addr); err == nil && !at.Addr().IsUnspecified() {
				addresses = append(addresses, at.Addr().Unmap().WithZone("").String())
			}
		}
	}
	slices.Sort(addresses)
	addresses = slices.Compact(addresses)
	status.DaemonAddresses = addresses[:min(len(addresses), fieldlimit.MaxList)]
	return nil
}
