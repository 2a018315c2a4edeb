package backend

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Guests exposes this server's guests to the API; see resource.Guests.
type Guests struct{ Agent *agent.Agent }

// find returns a machine's guest as T, or an error if the guest does not support that interface.
func find[T any](a *agent.Agent, machineID string) (capability T, err error) {
	guest, err := a.Guest(machineID)
	if errors.Is(err, machine.ErrNotHere) {
		return capability, fs.ErrNotExist
	}
	if err != nil {
		return capability, err
	}
	return hypervisor.As[T](guest)
}

// Display implements resource.Guests.
func (g Guests) Display(ctx context.Context, machineID string) (io.ReadWriteCloser, error) {
	guest, err := find[hypervisor.Screen](g.Agent, machineID)
	if err != nil {
		return nil, err
	}
	return guest.Display(ctx)
}

// Screenshot implements resource.Guests.
func (g Guests) Screenshot(ctx context.Context, machineID string) ([]byte, error) {
	guest, err := find[hypervisor.Screen](g.Agent, machineID)
	if err != nil {
		return nil, err
	}
	return guest.Screenshot(ctx)
}

// Freeze implements resource.Guests.
func (g Guests) Freeze(ctx context.Context, machineID string) error {
	guest, err := find[hypervisor.Freezer](g.Agent, machineID)
	if err != nil {
		return err
	}
	return guest.Freeze(ctx)
}

// Thaw implements resource.Guests.
func (g Guests) Thaw(ctx context.Context, machineID string) error {
	guest, err := find[hypervisor.Freezer](g.Agent, machineID)
	if err != nil {
		return err
	}
	return guest.Thaw(ctx)
}

// Reset implements resource.Guests.
func (g Guests) Reset(ctx context.Context, machineID string) error {
	guest, err := find[hypervisor.Guest](g.Agent, machineID)
	if err != nil {
		return err
	}
	return guest.Reset(ctx)
}
