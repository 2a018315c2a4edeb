package fabric

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/argon-cluster/argon/internal/network/layout"
)

// This file manages the sysctls that networks need (ip-sysctl.rst).

const (
	forward4 = "/proc/sys/net/ipv4/ip_forward"
	// devices6 is the directory of IPv6 sysctls. It has one subdirectory for each network device,
	// as well as "default" and "all".
	devices6 = "/proc/sys/net/ipv6/conf"
	forward6 = devices6 + "/all/forwarding"
)

// HasIPv6 reports whether this host's kernel has IPv6 enabled.
func HasIPv6() bool {
	_, err := os.Stat(devices6)
	return err == nil
}

// enableForwarding turns on IP forwarding, which machines need for outbound traffic.
func enableForwarding(n layout.Network) error {
	err := writeSysctl(forward4, "1")
	if n.HasIPv6() && readSysctl(forward6) != "1" {
		err = errors.Join(err, keepAcceptingRAs(), writeSysctl(forward6, "1"))
	}
	if err != nil {
		return fmt.Errorf("enable IP forwarding: %w", err)
	}
	return nil
}

// keepAcceptingRAs sets accept_ra to 2 on the devices that accept router advertisements. Otherwise,
// enabling forwarding would make those devices ignore advertisements, and the host would lose its
// default route.
func keepAcceptingRAs() error {
	list, err := os.ReadDir(devices6)
	if err != nil {
		return err
	}
	for _, device := range list {
		at := filepath.Join(devices6, device.Name())
		if listens := filepath.Join(at, "accept_ra"); readSysctl(listens) == "1" && readSysctl(filepath.Join(at, "forwarding")) == "0" {
			if err := writeSysctl(listens, "2"); err != nil && !errors.Is(err, fs.ErrNotExist) { // the device may have been removed
				return err
			}
		}
	}
	return nil
}

// enableIPv6 enables IPv6 on the bridge of an IPv6 network, regardless of the host's defaults. The
// bridge generates no addresses of its own and ignores router advertisements.
func enableIPv6(n layout.Network) error {
	if !n.HasIPv6() {
		return nil
	}
	if !HasIPv6() {
		return errors.New("the network has only IPv6 addresses, but IPv6 is disabled in this host's kernel")
	}
	at := filepath.Join(devices6, n.Bridge())
	const none = "1" // for addr_gen_mode
	return errors.Join(
		writeSysctl(filepath.Join(at, "accept_ra"), "0"),
		writeSysctl(filepath.Join(at, "addr_gen_mode"), none),
		writeSysctl(filepath.Join(at, "disable_ipv6"), "0"))
}

func readSysctl(setting string) string {
	text, _ := os.ReadFile(setting) // an unreadable setting counts as empty
	return strings.TrimSpace(string(text))
}

func writeSysctl(setting, to string) error {
	if readSysctl(setting) == to {
		return nil
	}
	return os.WriteFile(setting, []byte(to), 0)
}
