package filter

import (
	"errors"
	"fmt"
	"sync"

	"github.com/google/nftables"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the nftables tables for floating IPs. The NAT rules are in nat.go, and the
// rules that block floating IPs when the server's lease expires are in fence.go.

// floatingIPTable is the name of the IPv4 and IPv6 tables that perform NAT for floating IPs.
const floatingIPTable = "argon_addresses"

var floatingIPFamilies = []nftables.TableFamily{nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}

// FloatingIPs forwards traffic for this server's floating IPs. The zero value is ready to use, and
// adopts any rules left by an earlier daemon. FloatingIPs is safe for concurrent use.
type FloatingIPs struct {
	mu sync.Mutex
	// exists is true if the floating IP tables exist in nftables. An earlier daemon may have
	// created the tables, so the value is valid only after the kernel has been queried. The checked
	// field records whether that has happened.
	exists, checked bool
}

// Apply replaces the floating IP rules in nftables with rules for the floating IPs of this server's
// machines.
func (a *FloatingIPs) Apply(networks []layout.Network) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	list := layout.FloatingIPs(networks)
	if len(list) == 0 && !a.hasTables() {
		return nil // There is nothing to remove, and this host may not even support nftables.
	}
	c, err := connect()
	if err != nil {
		return fmt.Errorf("floating IPs: open nftables connection: %w", err)
	}
	// Earlier versions kept the lease in a bridge table of this name. It would block floating IPs.
	deleteTable(c, &nftables.Table{Family: nftables.TableFamilyBridge, Name: floatingIPTable})
	table := map[nftables.TableFamily]*nftables.Table{}
	for _, family := range floatingIPFamilies {
		t := &nftables.Table{Family: family, Name: floatingIPTable}
		deleteTable(c, t)
		if len(list) > 0 {
			table[family] = c.AddTable(t)
		}
	}
	if len(list) > 0 {
		err := errors.Join(
			addNATChains(c, table[nftables.TableFamilyIPv4], ipv4, networks),
			addNATChains(c, table[nftables.TableFamilyIPv6], ipv6, networks))
		if err != nil {
			return fmt.Errorf("floating IPs: build nftables rules: %w", err)
		}
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("floating IPs: replace nftables tables %s: %w", floatingIPTable, err)
	}
	a.exists, a.checked = len(list) > 0, true
	return nil
}

// Installed reports whether the expected tables still exist. Other software may have removed them.
func (a *FloatingIPs) Installed() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return !a.exists || tablesExist(floatingIPTable, floatingIPFamilies...)
}

// hasTables reports whether the tables exist, using the cached result if there is one. The caller
// holds mu.
func (a *FloatingIPs) hasTables() bool {
	if !a.checked {
		a.exists, a.checked = tablesExist(floatingIPTable, floatingIPFamilies...), true
	}
	return a.exists
}
