package fake

import (
	"context"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Plain is a hypervisor that implements none of the optional interfaces.
type Plain struct{ hypervisor.Hypervisor }

// Start implements hypervisor.Hypervisor.
func (h Plain) Start(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	return plain(h.Hypervisor.Start(ctx, s))
}

// Adopt implements hypervisor.Hypervisor.
func (h Plain) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	return plain(h.Hypervisor.Adopt(ctx, id))
}

func plain(g hypervisor.Guest, err error) (hypervisor.Guest, error) {
	if err != nil {
		return nil, err
	}
	return struct{ hypervisor.Guest }{g}, nil
}
