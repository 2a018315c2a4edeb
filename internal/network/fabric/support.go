package fabric

import (
	"errors"
	"log/slog"
	"net/netip"
	"os"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/network/layout"
)

// CheckSupport returns an error if this host cannot support networks. It creates a trial network in
// a temporary network namespace.
func CheckSupport(protect func([]layout.Network) error) error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	return nsenter.DoInNewNetwork(func() error { return tryNetwork(protect) })
}

func tryNetwork(protect func([]layout.Network) error) error {
	f := New(Options{Protect: protect, Encrypt: func([]layout.Network) error { return nil }, Log: slog.New(slog.DiscardHandler)})
	defer f.close()
	subnet := netip.MustParsePrefix("10.0.0.0/24")
	trial := layout.Network{
		ID: "n", Name: "trial", Number: 1, NAT: true, Subnets: []netip.Prefix{subnet},
		// Include a firewall rule in the trial network. This reveals whether the host can enforce
		// firewall rules before an operator creates a real rule.
		Rules: []layout.Rule{
			{
				Taps: []string{layout.TapName("trial", "")}, Peers: []netip.Prefix{subnet},
				Protocols: []byte{unix.IPPROTO_UDP}, Ports: []layout.Ports{{First: 1, Last: 2}},
			},
		},
	}
	if HasIPv6() {
		trial.Subnets = append(trial.Subnets, netip.MustParsePrefix("fd00::/64"))
	}
	f.configure([]layout.Network{trial}, true)
	if err := f.errs.all(); err != nil {
		return err
	}
	tap, err := openTap(layout.TapName("trial", ""), 1)
	if err != nil {
		return err
	}
	device, err := netlink.LinkByName(layout.TapName("trial", ""))
	if err == nil {
		err = f.kernel.guard.Protect(device)
	}
	return errors.Join(err, closeAll(tap))
}
