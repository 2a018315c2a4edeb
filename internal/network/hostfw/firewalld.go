package hostfw

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/renameio/v2"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// firewalldTable is the nftables table of firewalld, which other programs may not change.
const firewalldTable = "firewalld"

// firewalldFiles returns Argon's permanent configuration for firewalld, by path. Zones and policies
// cannot be created at run time.
func firewalldFiles() map[string]string {
	return map[string]string{
		"/etc/firewalld/zones/argon.xml": fmt.Sprintf(`<zone target="ACCEPT">
  <description>Argon's networks. Argon filters their traffic in its own nftables tables.</description>
  <interface name="%s+"/>
  <interface name="%s+"/>
</zone>
`, bridges, wireGuards),
		"/etc/firewalld/policies/argon-inbound.xml": `<policy target="ACCEPT">
  <description>Floating IPs, and traffic that Argon's firewall rules allow.</description>
  <ingress-zone name="ANY"/>
  <egress-zone name="argon"/>
</policy>
`,
		"/etc/firewalld/policies/argon-tunnels.xml": fmt.Sprintf(`<policy target="CONTINUE">
  <description>VXLAN and WireGuard. Argon accepts them only from the cluster's servers.</description>
  <ingress-zone name="ANY"/>
  <egress-zone name="HOST"/>
  <port port="%d-%d" protocol="udp"/>
</policy>
`, layout.Port, layout.WireGuardPort),
	}
}

// firewalld adds Argon's zone to a running firewalld.
type firewalld struct {
	// loaded is true once firewalld has read the files. A reload discards the administrator's runtime
	// configuration, so it is not repeated.
	loaded bool
}

func (f *firewalld) install(ctx context.Context, chains []*nftables.Chain) error {
	f.loaded = f.loaded || hasFirewalldChain(chains, "_argon")
	if f.loaded || !hasFirewalldChain(chains, "") {
		return nil
	}
	files := firewalldFiles()
	for _, path := range slices.Backward(slices.Sorted(maps.Keys(files))) { // the zone first, because a policy refers to it
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o750), renameio.WriteFile(path, []byte(files[path]), 0o644)); err != nil {
			return fmt.Errorf("configure firewalld: %w", err)
		}
	}
	_, err := run(ctx, "", "firewall-cmd", "--reload")
	f.loaded = err == nil
	return err
}

// removeFirewalldFiles removes Argon's zone and policies as of firewalld's next reload.
func removeFirewalldFiles(chains []*nftables.Chain) error {
	if !hasFirewalldChain(chains, "") {
		return nil // The files may belong to a server in another network namespace.
	}
	for _, path := range slices.Sorted(maps.Keys(firewalldFiles())) {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove firewalld configuration: %w", err)
		}
	}
	return nil
}

func hasFirewalldChain(chains []*nftables.Chain, suffix string) bool {
	return slices.ContainsFunc(chains, func(c *nftables.Chain) bool {
		return c.Table.Name == firewalldTable && strings.HasSuffix(c.Name, suffix)
	})
}
