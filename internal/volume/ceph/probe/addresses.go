package probe

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"syscall"

	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
)

// Addresses returns the sorted IP addresses of the cluster's daemons, at most fieldlimit.MaxList of them. It omits
// the managers and the metadata servers if the key may not read their maps, as with the monitor profile "rbd".
func Addresses(ctx context.Context, c *cephcli.Client) ([]string, error) {
	var list []string
	for _, service := range []string{"mon", "osd", "mgr", "fs"} {
		var dump any
		err := c.JSON(ctx, &dump, "ceph", service, "dump")
		if err != nil && !errors.Is(err, syscall.EACCES) {
			return nil, err
		}
		list = appendAddresses(list, dump)
	}
	slices.Sort(list)
	list = slices.Compact(list)
	return list[:min(len(list), fieldlimit.MaxList)], nil
}

// appendAddresses appends the IP addresses in a decoded map. Every map describes an endpoint as {"addr": "IP:PORT"},
// but each in other places, which also change between releases.
func appendAddresses(list []string, value any) []string {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			list = appendAddresses(list, element)
		}
	case map[string]any:
		text, _ := value["addr"].(string)
		if at, err := netip.ParseAddrPort(text); err == nil && !at.Addr().IsUnspecified() {
			list = append(list, at.Addr().Unmap().WithZone("").String())
		}
		for _, field := range value {
			list = appendAddresses(list, field)
		}
	}
	return list
}
