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

// listenRetryInterval is the delay between attempts to listen on an address that is not assigned
// yet.
const listenRetryInterval = time.Second

// Serve accepts data port connections on the given listener. If address is not empty, Serve also
// listens on that dedicated data address. The host may acquire that address only after the server
// has started, so Serve keeps trying to listen on it in the background.
func (d *Port) Serve(ctx context.Context, ordinary net.Listener, address string, listen func(address string) (net.Listener, error)) error {
	var link sync.WaitGroup
	defer link.Wait()
	if address != "" {
		ln, err := listen(address)
		if err != nil {
			d.log.Warn("cannot listen on data address; retrying", "address", address, "err", err)
		}
		link.Go(func() {
			for err != nil {
				if backoff.Sleep(ctx, listenRetryInterval) != nil {
					return
				}
				ln, err = listen(address)
			}
			_ = d.run(ctx, ln)
		})
	}
	return d.run(ctx, ordinary)
}

// CheckAddress returns an error if address cannot be this host's data address. An empty address
// means none, and is valid.
func CheckAddress(ctx context.Context, address, ordinary string) error {
	if address == "" {
		return nil
	}
	ip, err := netip.ParseAddr(address)
	if err != nil || !ip.IsGlobalUnicast() {
		return fmt.Errorf("invalid data address %q: specify an IP address that other servers can reach", address)
	}
	if other, err := netip.ParseAddr(ordinary); err == nil && other.Unmap() == ip.Unmap() {
		return fmt.Errorf("data address %s is the server's main address: specify an address on another link, or none", address)
	}
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(address, "0"))
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		return fmt.Errorf("data address %s is not an address of this host", address)
	}
	if err != nil {
		return fmt.Errorf("listen on data address %s: %w", address, err)
	}
	return ln.Close()
}
