package devcluster

import (
	"context"
	"errors"
)

// SetMainSwitch turns the switch of the main network on or off. The servers keep their carrier
// while it is off, so their packets are lost silently.
func (c *Cluster) SetMainSwitch(ctx context.Context, on bool) error {
	return c.setBridge(ctx, mainBridge, on)
}

// SetDataSwitch is like SetMainSwitch for the second network.
func (c *Cluster) SetDataSwitch(ctx context.Context, on bool) error {
	return c.setBridge(ctx, LANDevice, on)
}

func (c *Cluster) setBridge(ctx context.Context, bridge string, up bool) error {
	if c.network == nil {
		return errors.New("the cluster has no network namespaces")
	}
	return c.network.setLink(ctx, bridge, up)
}

// AssignDataAddress adds the server's address in the second network to its host, or removes it.
func (s *Server) AssignDataAddress(ctx context.Context, assigned bool) error {
	if err := s.needNetwork(); err != nil {
		return err
	}
	namespace := s.cluster.network.namespace(s.Name)
	if !assigned {
		return ip(ctx, "-n", namespace, "addr", "flush", "dev", LANBridge, "to", inLAN(s.Address))
	}
	return ip(ctx, addAddress(namespace, LANBridge, inLAN(s.Address))...)
}
