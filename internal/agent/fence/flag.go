package fence

import (
	"context"
	"errors"
	"fmt"
	"maps"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file maintains the unfenced flags in this server's records. A flag forbids failover, so it is
// set before a guest is exempted from fencing, and cleared only after the exemption has ended.

// flag is an unfenced flag in the catalog.
type flag struct {
	// key identifies the flag in grounds.flags.
	key string
	// desired is the value that the flag should have, and recorded is its value in the view.
	desired, recorded bool
	write             func(ctx context.Context, value bool) error
}

// updateExemptions brings the flags and the permanent permits in line with the catalog.
func (c *Coordinator) updateExemptions(ctx context.Context, guests []guest) error {
	flags := c.flags(c.View.State(), guests)
	var pending []flag
	err := c.updatePermits(ctx, func(e grounds) {
		gone := maps.Clone(e.flags)
		for _, f := range flags {
			delete(gone, f.key)
			if f.desired != f.recorded || f.desired && !e.flags[f.key] {
				pending = append(pending, f)
			}
			if !f.desired {
				e.flags[f.key] = false
			}
		}
		for key := range gone {
			delete(e.flags, key)
		}
	})
	if err != nil || len(pending) == 0 {
		return err
	}
	var set []string
	for _, f := range pending {
		bounded, cancel := reconcile.WriteContext(ctx, c.Store)
		failed := f.write(bounded, f.desired)
		cancel()
		if failed != nil && !errors.Is(failed, reconcile.ErrStale) && !errors.Is(failed, catalog.ErrNotFound) {
			err = fmt.Errorf("record that fencing is suspended or restored: %w", failed)
			break
		}
		if failed == nil && f.desired {
			set = append(set, f.key)
		}
	}
	return errors.Join(err, c.updatePermits(ctx, func(e grounds) {
		for _, key := range set {
			e.flags[key] = true
		}
	}))
}

// flags returns the flag of this server and the flags of its guests' assignments.
func (c *Coordinator) flags(st *catalog.State, guests []guest) []flag {
	flags := []flag{{
		key: serverFlag, desired: suspendsFencing(st, len(guests) > 0), recorded: st.Servers.Get(c.ServerID).GetUnfenced(),
		write: func(ctx context.Context, value bool) error {
			_, err := c.Store.Servers.Update(ctx, c.ServerID, func(s *argonv1.Server) error {
				s.Unfenced = value
				return nil
			})
			return err
		},
	}}
	for _, g := range guests {
		m := g.assigned(st, c.ServerID)
		if m == nil {
			continue
		}
		flags = append(flags, flag{
			key: g.ID, desired: record.Stays(m), recorded: m.GetAssignment().GetUnfenced(),
			write: func(ctx context.Context, value bool) error {
				_, err := c.Store.Machines.Update(ctx, g.machineID, func(m *catalogv1.Machine) error {
					if !reconcile.AssignedTo(m, c.ServerID) || m.GetAssignment().GetEpoch() != g.epoch {
						return reconcile.ErrStale
					}
					m.Assignment.Unfenced = value
					return nil
				})
				return err
			},
		})
	}
	return flags
}
