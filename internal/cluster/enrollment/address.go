package enrollment

import (
	"context"
	"fmt"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
)

// Readdress changes the address at which other servers reach this one. It restarts the daemon,
// which then serves at the new address and announces it to the cluster.
func (e *Enrollment) Readdress(ctx context.Context, address string) error {
	switch {
	case address == e.address:
		return nil
	case e.opts.ExplicitAddress != "":
		return fmt.Errorf("this server was started with --address %s, which takes precedence; "+
			"restart it with --address %s or without the flag",
			e.opts.ExplicitAddress, address)
	}
	// Verify that the new address is usable before changing anything.
	ports, err := e.opts.Listen(ctx, address)
	if err != nil {
		return err
	}
	ports.Close()
	if err := e.opts.Member.Readdress(address); err != nil {
		return err
	}
	e.opts.Log.Info("restarting daemon to change its address", "address", address)
	e.opts.Restart() // In-flight calls, including this one, are allowed to finish.
	return nil
}

// SetDataAddress changes the address at which other servers reach this one on a second network.
// If address is empty, only the main address is used. It restarts the daemon, which makes all peers
// reconnect.
func (e *Enrollment) SetDataAddress(ctx context.Context, address string) error {
	if err := dataport.CheckAddress(ctx, address, e.address); err != nil {
		return err
	}
	_, err := e.opts.Member.Store().Servers.Update(ctx, e.opts.Member.ID(), func(r *argonv1.Server) error {
		r.DataAddress = address
		return nil
	})
	if err != nil {
		return fmt.Errorf("update server record: %w", err)
	}
	if err := e.opts.Member.SaveDataAddress(address); err != nil {
		e.opts.Log.Warn("failed to save data address; the next daemon will read it from the catalog", "err", err)
	}
	e.opts.Log.Info("restarting daemon to change its data address", "address", address)
	e.opts.Restart() // In-flight calls, including this one, are allowed to finish.
	return nil
}
