package fabric

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// CheckSupport returns an error if this host cannot support networks. It creates a trial network in
// a temporary network namespace.
func CheckSupport(protect func([]layout.Network) error) error {
	if os.Geteuid() != 0 {
		return errNotRoot
	}
	failed := make(chan error)
	go func() { failed <- inNewNetns(func() error { return tryNetwork(protect) }) }()
	return <-failed
}

// inNewNetns runs f in a new network namespace. If the OS thread cannot return to its original
// namespace, the thread stays locked to the calling goroutine and exits when that goroutine exits.
// The thread's exit would also kill any child process that was started from the thread.
func inNewNetns(f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer home.Close()
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		runtime.UnlockOSThread()
		return fmt.Errorf("create network namespace: %w", err)
	}
	err = f()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		return errors.Join(err, back)
	}
	runtime.UnlockOSThread()
	return err
}

func tryNetwork(protect func([]layout.Network) error) error {
	f := New(Options{Protect: protect, Encrypt: func([]layout.Network) error { return nil }})
	defer f.close()
	subnet := netip.MustParsePrefix("10.0.0.0/24")
	trial := layout.Network{
		ID: "n", Name: "trial", Number: 1, NAT: true, Subnets: []netip.Prefix{subnet},
		// Include a firewall rule in the trial network. This reveals whether the host can enforce
		// firewall rules before an operator creates a real rule.
		Rules: []layout.Rule{{Taps: []string{layout.TapName("trial", "")}, Peers: []netip.Prefix{subnet}, Protocols: []byte{unix.IPPROTO_UDP}, Ports: []layout.Ports{{First: 1, Last: 2}}}},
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
	return closeAll(tap)
}
