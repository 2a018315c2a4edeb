package hostdev

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/renameio/v2"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// quarantine is how long the inventory reports a failed handover as the device's problem. The
// controller gives the machine another device in the meantime.
const quarantine = time.Minute

// Options configures a Manager. All fields are required.
type Options struct {
	// Root is the directory that contains sys, proc and dev.
	Root string
	// Dir holds one file for each guest that has devices, so that claims survive a daemon restart.
	Dir string
	// User returns the UID of a guest's process.
	User func(guestID string) uint32
	Now  func() time.Time
}

// Manager hands devices over to guests and returns them to the host. It is safe for concurrent use.
type Manager struct {
	opts Options
	host tree
	// handover serializes claims and releases. Inventory does not take it, because a driver can
	// block for a long time.
	handover sync.Mutex

	mu       sync.Mutex
	failures map[string]failure // by address
}

type failure struct {
	reason string
	at     time.Time
}

// New returns a Manager.
func New(o Options) *Manager {
	return &Manager{opts: o, host: tree(o.Root), failures: map[string]failure{}}
}

// Inventory returns the host's current CPUs, huge pages and devices.
func (m *Manager) Inventory() *argonv1.HostInventory {
	devices := m.host.devices()
	if len(devices) > MaxDevices { // Keep the usable devices.
		slices.SortStableFunc(devices, func(a, b *argonv1.HostDevice) int { return cmp.Compare(a.GetProblem(), b.GetProblem()) })
		devices = devices[:MaxDevices]
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, d := range devices {
		if f, ok := m.failures[d.GetAddress()]; ok && m.opts.Now().Sub(f.at) < quarantine {
			d.Problem = cmp.Or(d.GetProblem(), f.reason)
		}
	}
	return &argonv1.HostInventory{Cpuset: m.host.read("sys/devices/system/cpu/online"), HugePages: m.host.hugePages(), Devices: devices}
}

// Claim takes devices from the host and makes them accessible to a guest's user. It refuses a
// device that the host or another guest is using. The caller must call Release, even after an error.
func (m *Manager) Claim(ctx context.Context, guestID string, devices []*argonv1.HostDevice) ([]Claim, error) {
	if err := m.Release(guestID); err != nil { // An earlier attempt may have left claims.
		return nil, err
	}
	m.handover.Lock()
	defer m.handover.Unlock()
	var claims []Claim
	for _, d := range devices {
		if err := m.checkUnclaimed(d.GetAddress()); err != nil {
			return nil, err
		}
		c, err := m.host.prepare(d)
		if err != nil {
			return nil, m.fail(d, err)
		}
		// Save the claim first, so that a crash during the handover can be undone.
		claims = append(claims, c)
		if err := m.save(guestID, claims); err != nil {
			return nil, err
		}
		if err := m.host.take(ctx, c, m.opts.User(guestID)); err != nil {
			return nil, m.fail(d, err)
		}
	}
	return claims, nil
}

// fail quarantines a device, and returns the error of its handover.
func (m *Manager) fail(d *argonv1.HostDevice, err error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failures[d.GetAddress()] = failure{fmt.Sprintf("%.200s", err), m.opts.Now()}
	return fmt.Errorf("pass through device %s: %w", d.GetAddress(), err)
}

func (m *Manager) checkUnclaimed(address string) error {
	for _, guestID := range m.Guests() {
		claims, err := m.load(guestID)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(claims, func(c Claim) bool { return c.Address == address }) {
			return fmt.Errorf("pass through device %s: another guest has not released it yet", address)
		}
	}
	return nil
}

// Release returns a guest's devices to the host. The guest's process must have exited. The claims
// end even if a host driver fails, so that other guests can still use the devices.
func (m *Manager) Release(guestID string) error {
	claims, err := m.load(guestID)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	m.handover.Lock()
	defer m.handover.Unlock()
	for _, c := range claims {
		err = errors.Join(err, m.host.restore(c))
	}
	if err := errors.Join(err, os.Remove(filepath.Join(m.opts.Dir, guestID))); err != nil {
		return fmt.Errorf("release the devices of guest %s: %w", guestID, err)
	}
	return nil
}

// Guests returns the IDs of the guests that have claims.
func (m *Manager) Guests() []string {
	return slices.DeleteFunc(tree(m.opts.Dir).list(), func(name string) bool { return strings.HasPrefix(name, ".") }) // temporary files
}

func (m *Manager) load(guestID string) (claims []Claim, err error) {
	data, err := os.ReadFile(filepath.Join(m.opts.Dir, guestID))
	if err == nil {
		err = json.Unmarshal(data, &claims)
	}
	if err != nil {
		return nil, fmt.Errorf("read device claims: %w", err)
	}
	return claims, nil
}

func (m *Manager) save(guestID string, claims []Claim) error {
	data, err := json.Marshal(claims)
	if err = cmp.Or(err, os.MkdirAll(m.opts.Dir, 0o700)); err == nil {
		err = renameio.WriteFile(filepath.Join(m.opts.Dir, guestID), data, 0o600)
	}
	if err != nil {
		return fmt.Errorf("save device claims: %w", err)
	}
	return nil
}
