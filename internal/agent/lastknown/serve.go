package lastknown

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"

	agentnetwork "github.com/argon-cluster/argon/internal/agent/network"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/dataport"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/host/tcpmem"
	"github.com/argon-cluster/argon/internal/network"
	"github.com/argon-cluster/argon/internal/network/publish"
)

// Options holds the dependencies of Serve. All fields are required.
type Options struct {
	// Member must be configured, but need not be running.
	Member *cluster.Member
	// Address is the address on which published ports are opened.
	Address string
	// Data is the listener of the data port. Serve leaves it open.
	Data net.Listener
	// ListenData opens the data port on the server's data address.
	ListenData func(address string) (net.Listener, error)
	// Sockets limits the kernel memory of published ports.
	Sockets *tcpmem.Budget
	Log     *slog.Logger
}

// Serve runs DHCP, DNS, router advertisements and published ports from the snapshot until ctx is
// done, and then closes their sockets and connections. On the data port it accepts only port tunnels.
func (s *Snapshot) Serve(ctx context.Context, o Options) error {
	data, err := duplicate(o.Data)
	if err != nil {
		return fmt.Errorf("share the data port: %w", err)
	}
	defer data.Close()
	services := agentnetwork.NewServices()
	if err := services.Update(s.Networks); err != nil {
		o.Log.Warn("failed to start some network services from the last known state", "err", err)
	}
	servers := s.servers()
	ports := s.newPorts(o, peer.NewClients(servers.Servers.Get, o.Member.ClientTLS, o.Member.Paths))
	tunnels := dataport.NewStatic(servers, dataport.Options{
		TLS: o.Member.ServerTLS(tls.RequireAndVerifyClientCert, network.ALPN), Pending: o.Member.Pending(), Log: o.Log,
		Handlers: map[string]dataport.Handler{
			network.ALPN: func(ctx context.Context, conn *tls.Conn, _ string) { ports.ServeTunnel(ctx, conn) },
		},
	})
	var serving sync.WaitGroup
	var tunnelErr error
	serving.Go(func() {
		tunnelErr = tunnels.Serve(ctx, data, servers.Servers.Get(o.Member.ID()).GetDataAddress(), o.ListenData)
	})
	err = ports.Run(ctx)
	serving.Wait()
	return errors.Join(err, tunnelErr, services.Update(nil))
}

func (s *Snapshot) newPorts(o Options, peers *peer.Clients) *network.Ports {
	local := map[network.Target]string{}
	for _, b := range s.Backends {
		local[b.Target] = b.Address
	}
	return network.NewPorts(network.Options{
		Address: o.Address, ServerID: o.Member.ID(), Host: publish.Host{}, Sockets: o.Sockets,
		Published: func() ([]network.Publication, <-chan struct{}) { return s.Publications, nil },
		LocalPort: func(t network.Target) (string, bool) { return local[t], local[t] != "" },
		Rate:      func(machineID string) uint64 { return s.Rates[machineID] },
		Dial: func(ctx context.Context, serverID string) (net.Conn, error) {
			return peers.DialData(ctx, serverID, network.ALPN)
		},
		Busy: func(network.Publication, error) {}, // Ports logs the error, and events need the catalog.
		Log:  o.Log,
	})
}

// duplicate returns a second listener for the same socket, which can be closed independently.
func duplicate(ln net.Listener) (net.Listener, error) {
	tcp, ok := ln.(*net.TCPListener)
	if !ok {
		return nil, fmt.Errorf("%T is not a TCP listener", ln)
	}
	f, err := tcp.File()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return net.FileListener(f)
}
