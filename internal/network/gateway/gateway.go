// Package gateway starts and stops the gateway services of each network on a server.
//
// The services themselves are in packages dhcp and dns.
package gateway

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// StartFunc starts a service on a network's bridge. The callback argument returns the network's
// current state. The service runs until it is closed.
type StartFunc func(now func() layout.Network) (io.Closer, error)

// DeviceStartFunc is like StartFunc, but starts a service on one of the network's devices.
type DeviceStartFunc func(device string, now func() layout.Network) (io.Closer, error)

// Set runs one kind of gateway service, such as DHCP or DNS, on each network. It is safe for
// concurrent use.
type Set struct {
	devices func(layout.Network) []string
	start   DeviceStartFunc

	mu       sync.Mutex
	services map[serviceKey]*running
}

// serviceKey identifies the device that a service listens on. A recreated device has a new index.
type serviceKey struct {
	network string
	index   int
}

type running struct {
	io.Closer
	now atomic.Pointer[layout.Network]
}

// New returns an empty Set that runs a service on the gateway of each overlay network.
func New(begin StartFunc) *Set {
	return NewPerDevice(layout.Network.Gateways, func(_ string, now func() layout.Network) (io.Closer, error) { return begin(now) })
}

// NewPerDevice returns an empty Set that runs one service per device. The devices callback lists
// the devices to serve for a network.
func NewPerDevice(devices func(layout.Network) []string, begin DeviceStartFunc) *Set {
	return &Set{devices: devices, start: begin, services: map[serviceKey]*running{}}
}

// Update starts services for new networks, stops those of removed networks, and passes the current
// state to the rest.
func (s *Set) Update(networks []layout.Network) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	there, err := indexes(networks)
	failed := []error{err}
	stay := map[serviceKey]bool{}
	for _, n := range networks {
		for _, device := range s.devices(n) {
			at := serviceKey{n.ID, there[device]}
			if at.index == 0 && layout.IsTap(device) {
				continue // a guest that is not running has no device
			}
			if err := s.update(at, device, n); err != nil {
				failed = append(failed, fmt.Errorf("network %s: %w", n.Name, err))
				continue
			}
			stay[at] = true
		}
	}
	for at, r := range s.services {
		if !stay[at] {
			failed = append(failed, r.Close())
			delete(s.services, at)
		}
	}
	return errors.Join(failed...)
}

// update passes the network's current state to a device's service, starting it if necessary.
func (s *Set) update(at serviceKey, device string, n layout.Network) (err error) {
	if r := s.services[at]; r != nil {
		r.now.Store(&n)
		return nil
	}
	if at.index == 0 {
		return fmt.Errorf("device %s not found on this host", device)
	}
	r := &running{}
	r.now.Store(&n)
	if r.Closer, err = s.start(device, func() layout.Network { return *r.now.Load() }); err != nil {
		return err
	}
	s.services[at] = r
	return nil
}

// indexes returns the interface indexes of this host's devices, by name.
func indexes(networks []layout.Network) (map[string]int, error) {
	all := map[string]int{}
	if len(networks) == 0 {
		return all, nil
	}
	list, err := net.Interfaces()
	for _, i := range list {
		all[i.Name] = i.Index
	}
	return all, err
}
