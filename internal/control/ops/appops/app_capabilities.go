package appops

import (
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// addableCapabilities lists the Linux capabilities that have an effect in a container's user
// namespace. The kernel checks the others against the host's user namespace, which also owns the
// container's network namespace.
var addableCapabilities = []string{
	"CHECKPOINT_RESTORE", "CHOWN", "DAC_OVERRIDE", "DAC_READ_SEARCH", "FOWNER", "FSETID", "IPC_OWNER", "KILL",
	"SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_ADMIN", "SYS_CHROOT", "SYS_PTRACE",
}

// checkCapabilities validates the capabilities that an app adds to the default set.
func checkCapabilities(is ops.Resource, template *argonv1.MachineSpec) error {
	added := template.GetContainer().GetCapabilities()
	for i, name := range added {
		switch {
		case !slices.Contains(addableCapabilities, name):
			return ops.Invalidf("%s: capability %.40q is unknown or has no effect in a container's user namespace (want one of %s)", is, name, strings.Join(addableCapabilities, ", "))
		case slices.Contains(added[:i], name):
			return ops.Invalidf("%s: duplicate capability %s", is, name)
		case name == "SYS_ADMIN" && len(template.GetShares()) > 0:
			// The container's root is user 0 on the host, and could unmount the masks over /proc.
			return ops.Invalidf("%s: capability SYS_ADMIN cannot be combined with shares, because an app with shares uses the host's user IDs", is)
		}
	}
	return nil
}
