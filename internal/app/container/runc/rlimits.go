package runc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/capability"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

const (
	// maxOpen is the default soft limit on a process's open files.
	maxOpen = 65536
	// anyNice is the RLIMIT_NICE that permits every nice value.
	anyNice = 40
)

// Rlimits returns the resource limits of a container's processes. pids is the default for the number
// of processes and threads of each Unix user. A limit that this process cannot grant is lowered, with
// a warning if the options asked for it.
func Rlimits(pids uint32, o *runopts.Options) (list []specs.POSIXRlimit, warnings []string, err error) {
	defaults := []runopts.Ulimit{
		{Name: "nproc", Soft: uint64(pids), Hard: uint64(pids)},
		{Name: "nofile", Soft: maxOpen, Hard: runopts.Unlimited},
	}
	requested := slices.Concat(o.Ulimits, impliedUlimits(o))
	seen := map[string]bool{}
	for i, l := range slices.Concat(requested, defaults) {
		if seen[l.Name] {
			continue
		}
		seen[l.Name] = true
		most, err := ceiling(l.Name)
		if err != nil {
			return nil, nil, fmt.Errorf("get the server's %s limit: %w", l.Name, err)
		}
		if i < len(requested) && l.Hard > most {
			warnings = append(warnings, fmt.Sprintf("ulimit %s is lowered to this server's maximum of %d", l.Name, most))
		}
		list = append(list, specs.POSIXRlimit{Type: "RLIMIT_" + strings.ToUpper(l.Name), Soft: min(l.Soft, most), Hard: min(l.Hard, most)})
	}
	return list, warnings, nil
}

// impliedUlimits returns the limits that the container's capabilities lift. The kernel lets a
// capability override a limit only in the host's user namespace, so the limit is raised instead.
func impliedUlimits(o *runopts.Options) (list []runopts.Ulimit) {
	if o.HasCapability("IPC_LOCK") || o.HasCapability("SYS_RESOURCE") {
		list = append(list, runopts.Ulimit{Name: "memlock", Soft: runopts.Unlimited, Hard: runopts.Unlimited})
	}
	if o.HasCapability("SYS_NICE") {
		list = append(list, runopts.Ulimit{Name: "nice", Soft: anyNice, Hard: anyNice})
	}
	return list
}

// ceiling returns the highest value of a limit that this process grants.
func ceiling(name string) (uint64, error) {
	resource, err := runopts.Resource(name)
	if err != nil {
		return 0, err
	}
	// The number of open files can never be unlimited.
	if capability.SysResource() && resource != unix.RLIMIT_NOFILE {
		return runopts.Unlimited, nil
	}
	var own unix.Rlimit
	err = unix.Getrlimit(resource, &own)
	return own.Max, err
}
