package dataport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

// linkPause is the delay between attempts to listen on an address that is not assigned yet.
const linkPause = time.Second

// Serve serves the data port, at the data address, too, if there is one. That may
// come later than the server, which does not wait for it.
func (d *Port) Serve(ctx context.Context, ordinary net.Listener, address string, listen func(address string) (net.Listener, error)) error {
	var link sync.WaitGroup
	defer link.Wait()
	if address != "" {
		ln, err := listen(address)
		if err != nil {
			d.log.Warn("nobody reaches this server at its data address yet", "address", address, "err", err)
		}
		link.Go(func() {
			for err != nil {
				if backoff.Sleep(ctx, linkPause) != nil {
					return
				}
				ln, err = listen(address)
			}
			_ = d.run(ctx, ln)
		})
	}
	return d.run(ctx, ordinary)
}

// CheckAddress refuses what can't be a data address of this host; empty is none.
func CheckAddress(ctx context.Context, address, ordinary string) error {
	if address == "" {
		return nil
	}
	ip, err := netip.ParseAddr(address)
	if err != nil || !ip.IsGlobalUnicast() {
		return fmt.Errorf("data address %q: give an IP address that other servers can reach", address)
	}
	if other, err := netip.ParseAddr(ordinary); err == nil && other.Unmap() == ip.Unmap() {
		return fmt.Errorf("data address %s is the server's ordinary one: give its address on another link, or none", address)
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(address, "0"))
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return fmt.Errorf("data address %s is not an address of this host", address)
	}
	if err != nil {
		return fmt.Errorf("listening at data address %s: %w", address, err)
	}
	return ln.Close()
}
