package runopts

import (
	"fmt"
	"slices"
	"strings"
)

// AllCapabilities stands for the whole default set in [Options.DropCapabilities].
const AllCapabilities = "ALL"

// Capabilities are named as in capabilities(7), without the CAP_ prefix.
var (
	// defaultCapabilities is Docker's default set without MKNOD.
	defaultCapabilities = []string{
		"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "NET_BIND_SERVICE", "NET_RAW",
		"SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
	}
	// optionalCapabilities may be added to the default set.
	optionalCapabilities = []string{
		"CHECKPOINT_RESTORE", "DAC_READ_SEARCH", "IPC_LOCK", "IPC_OWNER", "MKNOD", "NET_ADMIN", "NET_BROADCAST",
		"SYS_ADMIN", "SYS_NICE", "SYS_PTRACE", "SYS_RESOURCE",
	}
	// hostCapabilities take effect only in the host's user namespace.
	hostCapabilities = []string{
		"AUDIT_CONTROL", "AUDIT_READ", "BLOCK_SUSPEND", "BPF", "LEASE", "LINUX_IMMUTABLE", "MAC_ADMIN", "MAC_OVERRIDE",
		"PERFMON", "SYSLOG", "SYS_BOOT", "SYS_MODULE", "SYS_PACCT", "SYS_RAWIO", "SYS_TIME", "SYS_TTY_CONFIG", "WAKE_ALARM",
	}
)

// CapabilityName converts any of Docker's spellings of a capability, such as cap_net_admin, to the
// API's spelling, such as NET_ADMIN.
func CapabilityName(text string) string { return strings.TrimPrefix(strings.ToUpper(text), "CAP_") }

// IsDefaultCapability reports whether a container has the capability unless it is dropped.
func IsDefaultCapability(name string) bool { return slices.Contains(defaultCapabilities, name) }

// CheckAddCapability returns an error if a capability cannot be added to a container.
func CheckAddCapability(name string) error {
	if IsDefaultCapability(name) || slices.Contains(optionalCapabilities, name) {
		return nil
	}
	if slices.Contains(hostCapabilities, name) {
		return fmt.Errorf("capability %s has no effect in a container's user namespace", name)
	}
	return fmt.Errorf("unknown capability %.40q (want a default capability or one of %s)", name, strings.Join(optionalCapabilities, ", "))
}

// CheckDropCapability returns an error unless name is a Linux capability or [AllCapabilities].
func CheckDropCapability(name string) error {
	if name == AllCapabilities || slices.Contains(hostCapabilities, name) || CheckAddCapability(name) == nil {
		return nil
	}
	return fmt.Errorf("unknown capability %.40q (want ALL or a name such as NET_RAW)", name)
}

// Capabilities returns the container's bounding set in sorted order. As in Docker, a capability
// that is both dropped and added is included.
func (o *Options) Capabilities() []string {
	set := slices.Clone(o.AddCapabilities)
	if o.System { // SYS_BOOT reboots only the PID namespace. The other host capabilities would make systemd start units that fail.
		set = slices.Concat(set, optionalCapabilities, []string{"SYS_BOOT", "SYS_TTY_CONFIG"})
	}
	for _, name := range defaultCapabilities {
		if !slices.Contains(o.DropCapabilities, name) && !slices.Contains(o.DropCapabilities, AllCapabilities) {
			set = append(set, name)
		}
	}
	slices.Sort(set)
	return slices.Compact(set)
}

// HasCapability reports whether the container's bounding set includes a capability.
func (o *Options) HasCapability(name string) bool { return slices.Contains(o.Capabilities(), name) }
