package hypervisor

import (
	"context"
	"errors"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Kind is a kind of workload. A driver lists the kinds that it runs in its Capabilities.
type Kind string

// The kinds of workload.
const (
	KindVM        Kind = "virtual machine"
	KindContainer Kind = "container"
	KindXenDomain Kind = "Xen domain"
)

// Registry holds the hypervisor drivers of one server and selects them by capability. It is
// immutable and safe for concurrent use. The zero value has no drivers.
type Registry struct {
	drivers []Hypervisor
}

// NewRegistry returns a registry of the given drivers, in order of preference. It skips nil
// drivers, so a caller can pass nil for a driver that is unavailable on this host.
func NewRegistry(drivers ...Hypervisor) Registry {
	return Registry{drivers: slices.DeleteFunc(slices.Clone(drivers), func(h Hypervisor) bool { return h == nil })}
}

// For returns the first driver that runs workloads of the given kind, or nil if there is none.
func (r Registry) For(kind Kind) Hypervisor {
	for _, h := range r.drivers {
		if slices.Contains(h.Capabilities().Kinds, kind) {
			return h
		}
	}
	return nil
}

// Guests returns the IDs of all running guests, each with the driver that runs it.
func (r Registry) Guests(ctx context.Context) (map[string]Hypervisor, error) {
	all := map[string]Hypervisor{}
	for _, h := range r.drivers {
		ids, err := h.List(ctx)
		if err != nil {
			return nil, err
		}
		for _, id := range ids {
			all[id] = h
		}
	}
	return all, nil
}

// Advertise calls every driver that is an Advertiser.
func (r Registry) Advertise(s *argonv1.Server) (err error) {
	for _, h := range r.drivers {
		if a, ok := h.(Advertiser); ok {
			err = errors.Join(err, a.Advertise(s))
		}
	}
	return err
}
