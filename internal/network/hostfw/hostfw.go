// Package hostfw lets the traffic of workloads pass the other firewalls on a host.
//
// A packet must be accepted by every netfilter base chain, so Argon's own tables cannot override the
// drop policy of Docker, ufw or firewalld. Like libvirt, this package adds chains to iptables and a
// zone to firewalld. They leave the decisions about Argon's devices to package filter. Other nftables
// rulesets are never changed: the package evaluates them and reports the rules to add. See
// docs/decisions/0102.
package hostfw

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/nftables"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// checkInterval is how often the host's firewall is checked. Legacy iptables sends no notifications.
	checkInterval = 3 * time.Second
	// retryInterval replaces checkInterval after an error.
	retryInterval = 15 * time.Second
	// commandTimeout bounds each external command.
	commandTimeout = time.Minute
)

// The name prefixes of Argon's devices.
const (
	bridges    = layout.Prefix + "b"
	taps       = layout.Prefix + "t"
	wireGuards = layout.Prefix + "w"
)

// Reconciler keeps the host's firewall open for a server's networks. It is safe for concurrent use.
type Reconciler struct {
	networks func() []layout.Network
	log      *slog.Logger
	wake     chan struct{}
	// active is true if Run may have added rules. Only Run uses it and firewalld.
	active    bool
	firewalld firewalld

	mu        sync.Mutex
	conflicts []*argonv1.HostFirewallConflict
}

// New returns a Reconciler. networks returns the networks that are configured in the kernel.
func New(networks func() []layout.Network, log *slog.Logger) *Reconciler {
	return &Reconciler{networks: networks, log: log, wake: make(chan struct{}, 1)}
}

// Wake makes Run check the firewall now. It must be called when the server gets its first network.
func (r *Reconciler) Wake() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Conflicts returns the traffic that the host's firewall dropped at the last check.
func (r *Reconciler) Conflicts() []*argonv1.HostFirewallConflict {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.conflicts
}

// Run reconciles until ctx is done, and leaves the rules in place for the next daemon. It does not
// touch a host without networks.
func (r *Reconciler) Run(ctx context.Context) error {
	logged := ""
	for {
		var next <-chan time.Time
		switch err := r.reconcile(ctx); {
		case err != nil && ctx.Err() == nil:
			if err.Error() != logged {
				r.log.Warn("failed to configure the host's firewall for networks; retrying", "err", err)
			}
			logged, next = err.Error(), time.After(retryInterval)
		case r.active:
			logged, next = "", time.After(checkInterval)
		}
		select {
		case <-next:
		case <-r.wake:
		case <-ctx.Done():
			return nil
		}
	}
}

func (r *Reconciler) reconcile(ctx context.Context) error {
	networks := r.networks()
	needed := len(networks) > 0
	if !needed && !r.active {
		return nil
	}
	chains, err := foreignChains()
	if err != nil {
		return err
	}
	err = syncIPTables(ctx, chains, needed)
	if needed {
		err = errors.Join(err, r.firewalld.install(ctx, chains))
	}
	r.active = needed || err != nil
	conflicts, findErr := findConflicts(chains, networks)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.conflicts = conflicts
	return errors.Join(err, findErr)
}

// Clear removes Argon's configuration from the host's firewall.
func Clear(ctx context.Context) error {
	chains, err := foreignChains()
	if err != nil {
		return err
	}
	return errors.Join(syncIPTables(ctx, chains, false), removeFirewalldFiles(chains))
}

// foreignChains returns the nftables chains outside Argon's own tables.
func foreignChains() ([]*nftables.Chain, error) {
	chains, err := new(nftables.Conn).ListChains()
	if err != nil {
		return nil, fmt.Errorf("list nftables chains: %w", err)
	}
	return slices.DeleteFunc(chains, func(c *nftables.Chain) bool { return strings.HasPrefix(c.Table.Name, layout.Prefix+"_") }), nil
}

// run runs a command with the given standard input, and returns its standard output.
func run(ctx context.Context, input, name string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(input), &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("run %s: %w: %s", cmd, err, strings.TrimSpace(stderr.String()))
	}
	return string(out), nil
}
