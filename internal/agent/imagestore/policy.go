package imagestore

import (
	"net/netip"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/schedule/consoleip"
)

// ImportPolicy returns the destinations that image downloads and registry pulls may reach.
func ImportPolicy(st *catalog.State) fetch.Policy {
	if st == nil {
		return fetch.Policy{}
	}
	p := fetch.Policy{Allow: st.Cluster.GetSettings().GetImportAllow()}
	for s := range st.Servers.Values() {
		for _, text := range []string{s.GetAddress(), s.GetDataAddress()} {
			if a, err := netip.ParseAddr(text); err == nil {
				p.Servers = append(p.Servers, a)
			}
		}
		for _, text := range s.GetHostAddresses() {
			if prefix, err := netip.ParsePrefix(text); err == nil {
				p.Servers = append(p.Servers, prefix.Addr())
			}
		}
	}
	if ip := consoleip.Of(st.Cluster); ip.IsValid() {
		p.Servers = append(p.Servers, ip)
	}
	return p
}
