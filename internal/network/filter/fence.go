package filter

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// Permit exempts one machine from the expiry of its server's lease. Both fields are deadlines on
// the Fence's clock, and boottime.Forever never passes.
type Permit struct {
	// Link is the time until which the machine's NICs may send and receive frames.
	Link time.Duration
	// FloatingIPs is the time until which the server may answer for the machine's floating IPs.
	FloatingIPs time.Duration
}

// Fence drops the traffic of this server's guests and floating IPs once the server's lease has
// expired, except where a Permit applies. Every deadline is the timeout of an nftables set element,
// so the kernel enforces it even if all of Argon's processes are stopped. A new Fence adopts the
// deadlines that an earlier daemon of the same server left in the kernel. Fence is safe for
// concurrent use.
type Fence struct {
	now  func() time.Duration
	sets fenceSets

	mu sync.Mutex
	// adopted is true once the kernel's state has been read. exists is true if the kernel is
	// expected to have this server's table.
	adopted, exists bool
	lease           time.Duration
	// permits holds the permits by machine ID. It is nil until the first call to Permit, and the
	// adopted deadlines in the exempt field apply until then.
	permits map[string]Permit
	exempt  exemptions
	// networks holds the networks that were last applied.
	networks []layout.Network
}

// NewFence returns the Fence of a server. now is the clock of all deadlines, normally boottime.Now.
func NewFence(serverID string, now func() time.Duration) *Fence {
	return &Fence{now: now, sets: newFenceSets(serverID)}
}

// Install is like Apply, but leaves existing rules unchanged. It must succeed before a guest is
// connected.
func (f *Fence) Install(networks []layout.Network) error {
	return f.locked(func() error {
		if len(networks) == 0 || f.exists && tablesExist(fenceTable, nftables.TableFamilyBridge) {
			return nil
		}
		return f.apply(networks)
	})
}

// Apply replaces the rules with those for the networks, and keeps all deadlines. It removes the
// rules if there are no networks. A floating IP that is absent from the networks is no longer
// blocked, so the caller must first remove its address and its NAT rules.
func (f *Fence) Apply(networks []layout.Network) error {
	return f.locked(func() error { return f.apply(networks) })
}

func (f *Fence) apply(networks []layout.Network) error {
	if len(networks) == 0 && !f.exists {
		return nil // There is nothing to remove, and this host may not even support nftables.
	}
	exempt := f.exempt
	if f.permits != nil {
		exempt = exemptionsOf(networks, f.permits)
	}
	err := f.commit(func(c *nftables.Conn, now time.Duration) error {
		if deleteTable(c, f.sets.table); len(networks) == 0 {
			return nil
		}
		return errors.Join(f.sets.addRules(c, layout.FloatingIPs(networks)), f.sets.setLease(c, f.lease, now),
			f.sets.setExemptions(c, exempt, now))
	})
	if err != nil {
		return fmt.Errorf("replace nftables table %s: %w", fenceTable, err)
	}
	f.exists, f.exempt, f.networks = len(networks) > 0, exempt, networks
	return nil
}

// Installed reports whether the expected table still exists. Other software may have removed it.
func (f *Fence) Installed() bool {
	f.mu.Lock()
	exists := f.exists
	f.mu.Unlock()
	return !exists || tablesExist(fenceTable, nftables.TableFamilyBridge)
}

// ErrLeaseLapsed is returned by Extend if the lease has already expired in the kernel.
var ErrLeaseLapsed = errors.New("lease has lapsed")

// Extend postpones the lease's expiry, unless the current expiry is later. It does not revive an
// expired lease, because other servers may have taken over guests and floating IPs; see Resume.
func (f *Fence) Extend(until time.Duration) error {
	return f.locked(func() error {
		if f.lease <= f.now() {
			return ErrLeaseLapsed
		}
		return f.setLease(max(f.lease, until))
	})
}

// Resume is like Extend, but also revives an expired lease. The host's addresses and rules must
// reflect catalog state that was read under the new lease.
func (f *Fence) Resume(until time.Duration) error {
	return f.locked(func() error { return f.setLease(max(f.lease, until)) })
}

// Limit makes the lease expire no later than the given time. It is used when a shorter lease
// follows a long one.
func (f *Fence) Limit(until time.Duration) error {
	return f.locked(func() error { return f.setLease(min(f.lease, until)) })
}

func (f *Fence) setLease(until time.Duration) error {
	if f.exists && until != f.lease {
		if err := f.commit(func(c *nftables.Conn, now time.Duration) error { return f.sets.setLease(c, until, now) }); err != nil {
			return fmt.Errorf("update lease timeout in nftables table %s: %w", fenceTable, err)
		}
	}
	f.lease = until
	return nil
}

// Permit replaces all permits, and returns once the kernel has them. The permits also cover NICs
// and floating IPs that a later Apply adds to their machines. The networks argument is used
// only before the first Apply, to find the machines in an earlier daemon's rules. The result revived
// is true if a floating IP was blocked and no longer is.
func (f *Fence) Permit(networks []layout.Network, byMachineID map[string]Permit) (revived bool, err error) {
	err = f.locked(func() error {
		if len(f.networks) > 0 {
			networks = f.networks
		}
		exempt := exemptionsOf(networks, byMachineID)
		if f.exists && !exempt.equal(f.exempt) {
			if err := f.commit(func(c *nftables.Conn, now time.Duration) error {
				return f.sets.setExemptions(c, exempt,
					now)
			}); err != nil {
				return fmt.Errorf("update permits in nftables table %s: %w", fenceTable, err)
			}
		}
		now := f.now()
		for ip, until := range exempt.floatingIPs {
			revived = revived || until > now && max(f.lease, f.exempt.floatingIPs[ip]) <= now
		}
		f.exempt, f.permits = exempt, map[string]Permit{}
		maps.Copy(f.permits, byMachineID)
		return nil
	})
	return revived, err
}

// Deadline returns the time at which the kernel stops answering for a floating IP. It returns zero
// until another method has read the kernel's state.
func (f *Fence) Deadline(ip netip.Addr) time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	return max(f.lease, f.exempt.floatingIPs[string(ip.AsSlice())])
}

// locked calls do while holding mu, after adopting the state of an earlier daemon.
func (f *Fence) locked(do func() error) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.adopted {
		if err := f.adopt(); err != nil {
			return fmt.Errorf("read deadlines from nftables table %s: %w", fenceTable, err)
		}
		f.adopted = true
	}
	return do()
}

// adopt reads the deadlines from the kernel, if the kernel has this server's table.
func (f *Fence) adopt() error {
	if !tablesExist(fenceTable, nftables.TableFamilyBridge) {
		return nil
	}
	c, err := connect()
	if err != nil {
		return err
	}
	if _, err := c.GetSetByName(f.sets.table, f.sets.lease.Name); errors.Is(err, unix.ENOENT) {
		return nil // The table belongs to another server on this host.
	}
	lease, exempt, err := f.sets.read(c, f.now())
	if err != nil {
		return err
	}
	f.exists, f.lease, f.exempt = true, lease, exempt
	return nil
}

const (
	// maxCommitDelay is how much later than its deadline an element may expire. It is well below
	// the lease's safety margin.
	maxCommitDelay = 100 * time.Millisecond
	// maxCommits bounds the repetitions of a delayed transaction on an overloaded host.
	maxCommits = 5
)

// commit runs the nftables transaction that build prepares for the given time. The kernel accepts
// only relative timeouts, so a stall before the kernel receives them postpones the deadlines. commit
// then repeats the transaction.
func (f *Fence) commit(build func(c *nftables.Conn, now time.Duration) error) error {
	c, err := connect(nftables.AsLasting())
	if err != nil {
		return err
	}
	defer func() { _ = c.CloseLasting() }()
	for range maxCommits {
		began := f.now()
		if err := build(c, began); err != nil {
			return err
		}
		if err := c.Flush(); err != nil || f.now()-began <= maxCommitDelay {
			return err
		}
	}
	return nil
}
