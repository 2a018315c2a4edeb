package daemon

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/agent/frontend"
	"github.com/argon-cluster/argon/internal/resource/webcert"
)

// runFrontend serves the console IP, the console's certificates, ACME challenges and routes.
func (s *server) runFrontend(ctx context.Context, m *components) error {
	address := frontend.Address{
		ServerID: m.serverID, Port: uint16(s.APIPort), Store: m.store, View: m.view, Lease: m.gate.Remaining,
		Serve: s.serveAPIAlso, Log: s.Log,
	}
	certificates := frontend.Certificates{ServerID: m.serverID, Vault: m.vault(), Publish: s.consoleCertificates.Store, Log: s.Log}
	challenges := frontend.Challenges{ServerID: m.serverID, View: m.view, Log: s.Log}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return address.Run(ctx) })
	g.Go(func() error { return certificates.Run(ctx) })
	g.Go(func() error { return challenges.Run(ctx) })
	g.Go(func() error { return m.proxy.Run(ctx) })
	return g.Wait()
}

func (s *server) newProxy(m *components) *frontend.Proxy {
	return frontend.NewProxy(frontend.ProxyOptions{
		ServerID: m.serverID, Version: s.Version(), Address: s.enrollment.Address(), RunDir: s.paths.proxySockets(),
		LogDir: s.paths.proxyLogs(), Vault: m.vault(), Bundle: s.member.Bundle, Services: s.services, Log: s.Log,
	})
}

func (m *components) vault() webcert.Vault {
	return webcert.Vault{Store: m.store, View: m.view, Keys: m.secrets.Keys(), Now: time.Now}
}
