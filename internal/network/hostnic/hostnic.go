// Package hostnic makes bridges of network cards, so that machines can be in the network that a
// server is in itself.
//
// What lives here: the moves of a card's addresses and routes to a bridge and back, and what
// keeps a server from being cut off by them. What must not: machines, and bridges that others
// have made (fabric).
//
// plan.go has the steps, kernel.go makes them, witness.go finds out whether others still
// answer, and this file knows when. What the host has is the only record of the addresses;
// notes on the disk say which cards are to have a bridge, as a host forgets it when it
// restarts.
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
	// checkEvery is how often it is looked whether a card has got addresses again: what sets
	// up the host's network may give them to it.
	checkEvery = 10 * time.Second
	// tryAgain is how long a card is left alone that could not be moved: each attempt may cut
	// the server off for a moment.
	tryAgain = time.Hour
)

// Wanted are the cards that are to have a bridge, and how these are called. Others are the
// addresses, with ports, at which the other servers answer.
type Wanted struct {
	Bridges map[string]string
	Others  []string
}

// Options are what Cards work with. All are required.
type Options struct {
	// ServerID marks the bridges as this server's.
	ServerID func() string
	// Notes is the file for them.
	Notes string
	Log   *slog.Logger
}

// NICs are those of one server. Safe for concurrent use.
type NICs struct {
	opts Options

	mu sync.Mutex
	// notes are what was made, by the cards.
	notes map[string]note
	// problems say why a card has no bridge.
	problems map[string]problem
}

// note is kept of a card that has a bridge, or is about to.
type note struct {
	Bridge string `json:"bridge"`
	// Trial: nobody has answered yet since it was made. Who finds that takes it back.
	Trial  bool     `json:"trial,omitempty"`
	Others []string `json:"others,omitempty"`
}

type problem struct {
	text  string
	since time.Time
}

// New makes Cards, which do nothing yet.
func New(o Options) *NICs {
	return &NICs{opts: o, notes: map[string]note{}, problems: map[string]problem{}}
}

// Restore makes the bridges again that the host has lost when it restarted, and takes those
// back that were never seen to work. It is for the time before the server needs its network.
func (c *NICs) Restore(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	data, err := os.ReadFile(c.opts.Notes)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(data, &c.notes)
	}
	if err != nil {
		return fmt.Errorf("which network cards have bridges: %w", err)
	}
	for _, nic := range slices.Sorted(maps.Keys(c.notes)) {
		if n := c.notes[nic]; n.Trial {
			err = errors.Join(err, c.back(nic))
		} else {
			c.make(ctx, nic, n.Bridge, n.Others)
		}
	}
	return err
}

// Run makes the bridges that are wanted, and removes others, until ctx ends. They stay then,
// for the next daemon.
func (c *NICs) Run(ctx context.Context, wanted func() (Wanted, <-chan struct{})) error {
	tick := time.NewTicker(checkEvery)
	defer tick.Stop()
	for {
		now, changed := wanted()
		c.equal(ctx, now)
		for waits := true; waits; {
			checks := tick.C
			if len(now.Bridges) == 0 {
				checks = nil
			}
			select {
			case <-changed:
				var next Wanted
				next, changed = wanted()
				waits = maps.Equal(next.Bridges, now.Bridges) // most of what changes is something else
			case <-checks:
				waits = false
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

func (c *NICs) equal(ctx context.Context, w Wanted) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, nic := range slices.Sorted(maps.Keys(c.notes)) {
		if w.Bridges[nic] != c.notes[nic].Bridge {
			if err := c.back(nic); err != nil {
				c.opts.Log.Error("a network card did not get its addresses back from its bridge", "card", nic, "err", err)
			}
		}
	}
	maps.DeleteFunc(c.problems, func(nic string, _ problem) bool { return w.Bridges[nic] == "" })
	for _, nic := range slices.Sorted(maps.Keys(w.Bridges)) {
		c.make(ctx, nic, w.Bridges[nic], w.Others)
	}
}

// Release gives all cards their addresses back: the server has left its cluster.
func (c *NICs) Release() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	var failed []error
	for _, nic := range slices.Sorted(maps.Keys(c.notes)) {
		failed = append(failed, c.back(nic))
	}
	return errors.Join(failed...)
}

// Made are the cards that have their bridge, and Problem says why one that is to has none.
func (c *NICs) Made() (nics []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for nic, n := range c.notes {
		if !n.Trial && c.problems[nic].text == "" {
			nics = append(nics, nic)
		}
	}
	slices.Sort(nics)
	return nics
}

// Problem: see Made.
func (c *NICs) Problem(nic string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.problems[nic].text
}

// make moves a card to its bridge, if it is not there, and notes how that went. The caller
// holds mu.
func (c *NICs) make(ctx context.Context, nic, bridge string, others []string) {
	if p, failed := c.problems[nic]; failed && time.Since(p.since) < tryAgain {
		return
	}
	err := c.try(ctx, nic, bridge, others)
	if errors.Is(err, errNoNIC) {
		err = c.note(nic, nil)
	}
	if err == nil {
		delete(c.problems, nic)
		return
	}
	c.opts.Log.Error("a network card stays as it was; it is tried again in an hour, or when argon starts", "card", nic, "err", err)
	c.problems[nic] = problem{err.Error(), time.Now()}
}

var errCutOff = errors.New("nobody answered any more when its addresses were on a bridge, so they were taken back: do firewall rules of the host name the card?")

func (c *NICs) try(ctx context.Context, nic, bridge string, others []string) error {
	k, err := c.kernel(nic, bridge)
	if err != nil {
		return err
	}
	defer k.handle.Close()
	h, err := k.read()
	if err != nil {
		return err
	}
	steps, known := Into(h), c.notes[nic]
	if known.Bridge == bridge && !known.Trial && (len(steps) == 0 || h.Joined) {
		return k.all(steps) // what the card was given since
	}
	witnesses := k.witnesses(ctx, others, h)
	if err := c.note(nic, &note{Bridge: bridge, Trial: true}); err != nil {
		return err
	}
	if err := k.all(steps); err != nil {
		return errors.Join(err, c.back(nic))
	}
	if !answered(ctx, witnesses) {
		return errors.Join(errCutOff, c.back(nic))
	}
	c.opts.Log.Info("a network card is in a bridge now, which has its addresses", "card", nic, "bridge", bridge)
	return c.note(nic, &note{Bridge: bridge, Others: others[:min(len(others), atMost)]})
}

// back gives a card its addresses back, and removes its bridge. The caller holds mu.
func (c *NICs) back(nic string) error {
	k, err := c.kernel(nic, c.notes[nic].Bridge)
	if err != nil {
		return err
	}
	defer k.handle.Close()
	h, err := k.read()
	if err == nil {
		err = k.all(Back(h))
	}
	if err != nil && !errors.Is(err, errNoNIC) {
		return err
	}
	return c.note(nic, nil)
}

func (c *NICs) kernel(nic, bridge string) (kernel, error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return kernel{}, fmt.Errorf("ask the kernel for network cards: %w", err)
	}
	return kernel{handle: handle, nic: nic, bridge: bridge, mark: "argon server " + c.opts.ServerID() + ": " + nic}, nil
}

// all makes changes until one fails.
func (k kernel) all(steps []Step) error {
	for _, s := range steps {
		if err := k.do(s); err != nil {
			return err
		}
	}
	return nil
}

// note writes down what becomes of a card; nil: nothing. The caller holds mu.
func (c *NICs) note(nic string, n *note) error {
	next := maps.Clone(c.notes)
	if n == nil {
		delete(next, nic)
	} else {
		next[nic] = *n
	}
	data, err := json.Marshal(next)
	if err == nil {
		err = renameio.WriteFile(c.opts.Notes, data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("note which network cards have bridges: %w", err)
	}
	c.notes = next
	return nil
}
