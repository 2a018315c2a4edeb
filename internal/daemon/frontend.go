package daemon

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/agent/frontend"
	"github.com/argon-cluster/argon/internal/resource/consolecert"
)

// runFrontend serves the console IP, the console's certificates and ACME challenges.
func (s *server) runFrontend(ctx context.Context, m *components) error {
	address := frontend.Address{
		ServerID: m.serverID, Port: uint16(s.APIPort), Store: m.store, View: m.view, Lease: m.gate.Remaining,
		Serve: s.serveAPIAlso, Log: s.Log,
	}
	certificates := frontend.Certificates{ServerID: m.serverID, Vault: m.consoleVault(), Publish: s.consoleCertificates.Store, Log: s.Log}
	challenges := frontend.Challenges{ServerID: m.serverID, Vault: m.consoleVault(), Log: s.Log}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return address.Run(ctx) })
	g.Go(func() error { return certificates.Run(ctx) })
	g.Go(func() error { return challenges.Run(ctx) })
	return g.Wait()
}

func (m *components) consoleVault() consolecert.Vault {
	return consolecert.Vault{Store: m.store, View: m.view, Keys: m.secrets.Keys(), Now: time.Now}
}
