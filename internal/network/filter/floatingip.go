package filter

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the nftables tables for floating IPs, and blocks the floating IPs' traffic when
// the server's lease expires. The NAT rules are in nat.go.

// floatingIPTable is the name of three nftables tables. The IPv4 and IPv6 tables perform NAT for
// floating IPs, and the bridge table drops floating IP traffic once the server's lease has expired.
const floatingIPTable = "argon_addresses"

var floatingIPFamilies = []nftables.TableFamily{nftables.TableFamilyBridge, nftables.TableFamilyIPv4, nftables.TableFamilyIPv6}

// FloatingIPs forwards traffic for this server's floating IPs, and lets the server answer ARP and
// NDP requests for them only while the server holds its lease. The kernel enforces the lease's
// expiry, even if the daemon has died. FloatingIPs is safe for concurrent use.
type FloatingIPs struct {
	now func() time.Duration

	mu sync.Mutex
	// until is the lease's expiry time, on the clock that the now function reads.
	until time.Duration
	// exists is true if the tables exist. It is valid only once checked is true, because an earlier
	// daemon may have created them.
	exists, checked bool
}

// NewFloatingIPs returns a FloatingIPs that adopts any rules left by an earlier daemon.
func NewFloatingIPs(now func() time.Duration) *FloatingIPs { return &FloatingIPs{now: now} }

// Apply replaces the rules with those for the floating IPs of local machines.
func (a *FloatingIPs) Apply(networks []layout.Network) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	list := layout.FloatingIPs(networks)
	if len(list) == 0 && !a.hasTables() {
		return nil // There is nothing to remove, and this host may not even support nftables.
	}
	c, err := nftables.New()
	if err != nil {
		return fmt.Errorf("floating IPs: open nftables connection: %w", err)
	}
	table := map[nftables.TableFamily]*nftables.Table{}
	for _, family := range floatingIPFamilies {
		t := &nftables.Table{Family: family, Name: floatingIPTable}
		c.AddTable(t) // deleting a missing table would fail
		c.DelTable(t)
		if len(list) > 0 {
			table[family] = c.AddTable(t)
		}
	}
	if len(list) > 0 {
		err := errors.Join(
			a.addFenceRules(c, table[nftables.TableFamilyBridge], list),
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
	return !a.exists || floatingIPTablesExist()
}

// hasTables reports whether the tables exist, using the cached result if there is one. The caller
// holds mu.
func (a *FloatingIPs) hasTables() bool {
	if !a.checked {
		a.exists, a.checked = floatingIPTablesExist(), true
	}
	return a.exists
}

func floatingIPTablesExist() bool {
	c, err := nftables.New()
	if err != nil {
		return false
	}
	for _, family := range floatingIPFamilies {
		if t, err := c.ListTableOfFamily(floatingIPTable, family); err != nil || t == nil {
			return false
		}
	}
	return true
}

// Extend sets the lease's expiry time, unless the current expiry is later.
func (a *FloatingIPs) Extend(until time.Duration) error {
	return a.setExpiry(until, func(old time.Duration) bool { return until > old })
}

// Limit shortens the lease so that it expires no later than the given time. It is used when a
// shorter lease follows a long one. If an earlier daemon set the current expiry, Limit assumes that
// it must be shortened.
func (a *FloatingIPs) Limit(until time.Duration) error {
	return a.setExpiry(until, func(old time.Duration) bool { return old == 0 || until < old })
}

func (a *FloatingIPs) setExpiry(until time.Duration, moves func(old time.Duration) bool) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !moves(a.until) {
		return nil
	}
	a.until = until
	if !a.hasTables() {
		return nil
	}
	return a.syncLease()
}

// syncLease writes the lease's remaining time to the kernel. The caller holds mu.
func (a *FloatingIPs) syncLease() error {
	c, err := nftables.New()
	if err != nil {
		return fmt.Errorf("floating IPs: open nftables connection: %w", err)
	}
	set := leaseSet(&nftables.Table{Family: nftables.TableFamilyBridge, Name: floatingIPTable})
	// Replace the set element to reset its timeout, because not all kernels update the timeout of
	// an existing element. Deleting a missing element fails, so add the element first, then delete
	// it and add it again.
	err = errors.Join(c.SetAddElements(set, []nftables.SetElement{{Key: leaseKey, Timeout: time.Hour}}), c.SetDeleteElements(set, []nftables.SetElement{{Key: leaseKey}}))
	left := a.leaseElements()
	if left != nil {
		err = errors.Join(err, c.SetAddElements(set, left))
	}
	if err = errors.Join(err, c.Flush()); err != nil {
		return fmt.Errorf("floating IPs: update lease timeout in nftables: %w", err)
	}
	if left != nil && a.leaseElements() == nil { // the lease expired while this process was stalled
		return a.syncLease()
	}
	return nil
}

// leaseKey is the only element of the lease set.
var leaseKey = []byte{0, 0, 0, 0}

func leaseSet(t *nftables.Table) *nftables.Set {
	return &nftables.Set{Table: t, Name: "lease", KeyType: nftables.TypeMark, HasTimeout: true}
}

// leaseElements returns the lease set's element with the remaining time as its timeout, or nil if
// the lease has expired.
func (a *FloatingIPs) leaseElements() []nftables.SetElement {
	if left := a.until - a.now(); left >= time.Millisecond {
		return []nftables.SetElement{{Key: leaseKey, Timeout: left}}
	}
	return nil
}

// addFenceRules adds rules that take effect when this server's lease expires, at which point
// another server may take over the floating IPs. The rules drop traffic to the floating IPs, and
// any outgoing packet that claims one of those addresses. They use the nftables bridge family,
// which sees both ARP and IP.
func (a *FloatingIPs) addFenceRules(c *nftables.Conn, t *nftables.Table, list []layout.FloatingIP) error {
	lease := leaseSet(t)
	ours4, err4 := setOf(c, t, ipv4, "addresses", list, externalIP)
	ours6, err6 := setOf(c, t, ipv6, "addresses6", list, externalIP)
	if err := errors.Join(err4, err6, c.AddSet(lease, a.leaseElements())); err != nil {
		return err
	}
	ended := exprs{
		&expr.Immediate{Register: 1, Data: leaseKey},
		&expr.Lookup{SourceRegister: 1, SetName: lease.Name, SetID: lease.ID, Invert: true},
		&expr.Verdict{Kind: expr.VerdictDrop},
	}
	for _, way := range []struct {
		name          string
		hook          *nftables.ChainHook
		arp, ip4, ip6 uint32 // offsets of the address
		discovery     byte   // the NDP message type that refers to it
	}{
		{"heard", nftables.ChainHookInput, 24, ipv4.destination, ipv6.destination, neighbourSolicitation},
		{"said", nftables.ChainHookOutput, 14, ipv4.source, ipv6.source, neighbourAdvertisement},
	} {
		rules{c, t, c.AddChain(&nftables.Chain{Table: t, Name: way.name, Type: nftables.ChainTypeFilter, Hooknum: way.hook, Priority: nftables.ChainPriorityFilter})}.add(
			join(etherType(0x0806), addressInSet(ours4, way.arp, 4), ended),
			join(etherType(ip4), addressInSet(ours4, way.ip4, 4), ended),
			join(etherType(ip6), addressInSet(ours6, way.ip6, 16), ended),
			join(etherType(ip6), protocol(icmp6), icmp6Type(way.discovery), ndpTargetIn(ours6), ended),
		)
	}
	return nil
}
