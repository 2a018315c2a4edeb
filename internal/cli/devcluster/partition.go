package devcluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// CutAll takes down all links between the servers at once, like a failed switch. Clients lose the
// main network too. The second network stays up unless it carries volume data.
func (c *Cluster) CutAll(ctx context.Context) error { return c.setSwitch(ctx, false) }

// HealAll undoes CutAll.
func (c *Cluster) HealAll(ctx context.Context) error {
	if err := c.setSwitch(ctx, true); err != nil {
		return err
	}
	// The kernel removes the IPv6 addresses of a device that goes down.
	restore := addAddress(c.network.outside(), mainBridge, outsideAddress6)
	restore[slices.Index(restore, "add")] = "replace"
	return ip(ctx, restore...)
}

func (c *Cluster) setSwitch(ctx context.Context, up bool) error {
	if err := c.servers[0].needNetwork(); err != nil {
		return err
	}
	err := c.network.setLink(ctx, mainBridge, up)
	for _, s := range c.servers {
		if s.DataAddress != "" {
			err = errors.Join(err, c.network.setLink(ctx, s.LANCable(), up))
		}
	}
	if err != nil {
		return fmt.Errorf("dev cluster: %w", err)
	}
	return nil
}

// Partition drops all packets between two groups of servers. Clients, and servers in neither group,
// still reach both groups, so the partition is partial unless the groups cover the cluster.
func (c *Cluster) Partition(ctx context.Context, a, b []*Server) error {
	return errors.Join(c.MuteGroup(ctx, a, b), c.MuteGroup(ctx, b, a))
}

// MuteGroup drops all packets from one group of servers to another, which is a one-way partition.
func (*Cluster) MuteGroup(ctx context.Context, from, to []*Server) error {
	var err error
	for _, s := range from {
		for _, other := range to {
			err = errors.Join(err, s.Mute(ctx, other))
		}
	}
	return err
}

// UnmuteAll undoes Partition, MuteGroup and [Server.Mute].
func (c *Cluster) UnmuteAll(ctx context.Context) error {
	var err error
	for _, s := range c.servers {
		for _, other := range c.servers {
			err = errors.Join(err, s.Unmute(ctx, other))
		}
	}
	return err
}
