// Package hostnic puts a host's NICs into bridges, so that machines can join the network that the
// server itself is on.
//
// It moves a NIC's addresses and routes to a bridge and back, and rolls back a move that
// disconnects the server. Package fabric attaches the machines, and handles bridges that Argon did
// not create.
//
// plan.go computes the steps, kernel.go executes them, probe.go checks connectivity, and this file
// decides when to run them. The addresses are recorded only in the kernel. Bridges do not survive a
// reboot, so a state file lists the NICs that should have a bridge.
package hostnic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/google/renameio/v2"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

const (
	// checkInterval is how often a bridged NIC is checked for addresses. The check is needed
	// because the host's network manager may assign an address to the NIC again after Argon has
	// moved that address to the bridge.
	checkInterval = 10 * time.Second
	// retryDelay is the delay before another attempt to bridge a NIC. Each attempt may briefly cut
	// the server off.
	retryDelay = time.Hour
)

// DesiredState maps each NIC that should be bridged to its bridge's name. Peers holds the host:port
// addresses of the other servers.
type DesiredState struct {
	Bridges map[string]string
	Peers   []string
}

// Options configures NICs. All fields are required.
type Options struct {
	// ServerID returns this server's ID, which is used to tag the bridges that this server creates.
	ServerID func() string
	// StateFile is the path of the file that records the bridged NICs.
	StateFile string
	Log       *slog.Logger
}

// NICs manages the bridged NICs of one server. It is safe for concurrent use.
type NICs struct {
	opts Options

	mu sync.Mutex
	// records holds the contents of the state file, by NIC.
	records map[string]nicRecord
	// problems holds, for each NIC that could not be bridged, the reason for the failure.
	problems map[string]problem
}

// nicRecord is the persistent state of a NIC that has a bridge, or is about to get one.
type nicRecord struct {
	Bridge string `json:"bridge"`
	// Trial is true until connectivity through the new bridge is confirmed. If Trial is still true
	// when the daemon starts, the daemon rolls the change back.
	Trial  bool     `json:"trial,omitempty"`
	Others []string `json:"others,omitempty"`
}

type problem struct {
	text  string
	since time.Time
}

// New returns a NICs value, which manages a server's bridged NICs. It is not running yet.
func New(o Options) *NICs {
	return &NICs{opts: o, records: map[string]nicRecord{}, problems: map[string]problem{}}
}

// Restore recreates the bridges that were lost in a reboot. It rolls back any bridge whose
// connectivity was never confirmed. Call Restore before the server needs its network.
func (c *NICs) Restore(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	data, err := os.ReadFile(c.opts.StateFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(data, &c.records)
	}
	if err != nil {
		return fmt.Errorf("read NIC bridge state: %w", err)
	}
	for _, nic := range slices.Sorted(maps.Keys(c.records)) {
		if n := c.records[nic]; n.Trial {
			err = errors.Join(err, c.unbridge(nic))
		} else {
			c.ensureBridge(ctx, nic, n.Bridge, n.Others)
		}
	}
	return err
}

// Run creates the desired NIC bridges and removes the NIC bridges that are no longer desired, until
// ctx is done. When Run returns, the bridges stay in place for the next daemon.
func (c *NICs) Run(ctx context.Context, wanted func() (DesiredState, <-chan struct{})) error {
	tick := time.NewTicker(checkInterval)
	defer tick.Stop()
	for {
		now, changed := wanted()
		c.reconcile(ctx, now)
		for waits := true; waits; {
			checks := tick.C
			if len(now.Bridges) == 0 {
				checks = nil
			}
			select {
			case <-changed:
				var next DesiredState
				next, changed = wanted()
				waits = maps.Equal(next.Bridges, now.Bridges) // most changes do not affect the bridges
			case <-checks:
				waits = false
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

func (c *NICs) reconcile(ctx context.Context, w DesiredState) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, nic := range slices.Sorted(maps.Keys(c.records)) {
		if w.Bridges[nic] != c.records[nic].Bridge {
			if err := c.unbridge(nic); err != nil {
				c.opts.Log.Error("failed to move addresses from bridge back to NIC", "nic", nic, "err", err)
			}
		}
	}
	maps.DeleteFunc(c.problems, func(nic string, _ problem) bool { return w.Bridges[nic] == "" })
	for _, nic := range slices.Sorted(maps.Keys(w.Bridges)) {
		c.ensureBridge(ctx, nic, w.Bridges[nic], w.Peers)
	}
}

// Release moves all addresses back to their NICs, after the server has left its cluster.
func (c *NICs) Release() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var failed []error
	for _, nic := range slices.Sorted(maps.Keys(c.records)) {
		failed = append(failed, c.unbridge(nic))
	}
	return errors.Join(failed...)
}

// Bridged returns the NICs that have a working bridge.
func (c *NICs) Bridged() (nics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for nic, n := range c.records {
		if !n.Trial && c.problems[nic].text == "" {
			nics = append(nics, nic)
		}
	}
	slices.Sort(nics)
	return nics
}

// Problem returns the reason why a NIC that should have a bridge has none, or "".
func (c *NICs) Problem(nic string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.problems[nic].text
}

// ensureBridge moves a NIC into its bridge if necessary, and records the outcome. The caller holds
// mu.
func (c *NICs) ensureBridge(ctx context.Context, nic, bridge string, others []string) {
	if p, failed := c.problems[nic]; failed && time.Since(p.since) < retryDelay {
		return
	}
	err := c.tryBridge(ctx, nic, bridge, others)
	if errors.Is(err, errNoNIC) {
		err = c.saveRecord(nic, nil)
	}
	if err == nil {
		delete(c.problems, nic)
		return
	}
	c.opts.Log.Error("failed to bridge NIC; retrying in an hour or when argon restarts", "nic", nic, "err", err)
	c.problems[nic] = problem{err.Error(), time.Now()}
}

var errCutOff = errors.New("lost connectivity after moving the NIC's addresses to a bridge, " +
	"so the change was rolled back; check whether host firewall rules refer to the NIC")

func (c *NICs) tryBridge(ctx context.Context, nic, bridge string, others []string) error {
	k, err := c.kernel(nic, bridge)
	if err != nil {
		return err
	}
	defer k.handle.Close()
	h, err := k.read()
	if err != nil {
		return err
	}
	steps, known := PlanBridge(h), c.records[nic]
	if known.Bridge == bridge && !known.Trial && (len(steps) == 0 || h.Joined) {
		return k.applyAll(steps) // moves any addresses that the NIC has received since
	}
	witnesses := k.findProbes(ctx, others, h)
	if err := c.saveRecord(nic, &nicRecord{Bridge: bridge, Trial: true}); err != nil {
		return err
	}
	if err := k.applyAll(steps); err != nil {
		return errors.Join(err, c.unbridge(nic))
	}
	if !anyProbeSucceeds(ctx, witnesses) {
		return errors.Join(errCutOff, c.unbridge(nic))
	}
	c.opts.Log.Info("moved NIC and its addresses into a bridge", "nic", nic, "bridge", bridge)
	return c.saveRecord(nic, &nicRecord{Bridge: bridge, Others: others[:min(len(others), maxCandidates)]})
}

// unbridge moves a NIC's addresses back to it and removes its bridge. The caller holds mu.
func (c *NICs) unbridge(nic string) error {
	k, err := c.kernel(nic, c.records[nic].Bridge)
	if err != nil {
		return err
	}
	defer k.handle.Close()
	h, err := k.read()
	if err == nil {
		err = k.applyAll(PlanUnbridge(h))
	}
	if err != nil && !errors.Is(err, errNoNIC) {
		return err
	}
	return c.saveRecord(nic, nil)
}

func (c *NICs) kernel(nic, bridge string) (kernel, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return kernel{}, fmt.Errorf("open netlink handle: %w", err)
	}
	return kernel{handle: handle, nic: nic, bridge: bridge, mark: "argon server " + c.opts.ServerID() + ": " + nic}, nil
}

// applyAll executes steps in order, and stops at the first failure.
func (k kernel) applyAll(steps []Step) error {
	for _, s := range steps {
		if err := k.do(s); err != nil {
			return err
		}
	}
	return nil
}

// saveRecord persists a NIC's record, or deletes it if n is nil. The caller holds mu.
func (c *NICs) saveRecord(nic string, n *nicRecord) error {
	next := maps.Clone(c.records)
	if n == nil {
		delete(next, nic)
	} else {
		next[nic] = *n
	}
	data, err := json.Marshal(next)
	if err == nil {
		err = renameio.WriteFile(c.opts.StateFile, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write NIC bridge state: %w", err)
	}
	c.records = next
	return nil
}
