package runopts

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Ulimit is a resource limit. See getrlimit(2).
type Ulimit struct {
	// Name is the resource in lower case and without the RLIMIT_ prefix, such as "nofile".
	Name string `json:"name"`
	Soft uint64 `json:"soft"`
	Hard uint64 `json:"hard"`
}

// Unlimited is the value of a Ulimit that imposes no limit.
const Unlimited = math.MaxUint64

var resources = map[string]int{
	"as": unix.RLIMIT_AS, "core": unix.RLIMIT_CORE, "cpu": unix.RLIMIT_CPU, "data": unix.RLIMIT_DATA,
	"fsize": unix.RLIMIT_FSIZE, "locks": unix.RLIMIT_LOCKS, "memlock": unix.RLIMIT_MEMLOCK,
	"msgqueue": unix.RLIMIT_MSGQUEUE, "nice": unix.RLIMIT_NICE, "nofile": unix.RLIMIT_NOFILE,
	"nproc": unix.RLIMIT_NPROC, "rss": unix.RLIMIT_RSS, "rtprio": unix.RLIMIT_RTPRIO, "rttime": unix.RLIMIT_RTTIME,
	"sigpending": unix.RLIMIT_SIGPENDING, "stack": unix.RLIMIT_STACK,
}

// Resource returns the RLIMIT constant for the name of a ulimit.
func Resource(name string) (int, error) {
	resource, ok := resources[name]
	if !ok {
		return 0, fmt.Errorf("unknown ulimit %.20q (want one of %s)", name, strings.Join(slices.Sorted(maps.Keys(resources)), ", "))
	}
	return resource, nil
}

// IsSafeUlimit reports whether any value of a ulimit leaves other workloads unaffected. The other
// ulimits control scheduling priority, or pools that all containers share.
func IsSafeUlimit(name string) bool {
	return !slices.Contains([]string{"msgqueue", "nice", "rtprio", "sigpending"}, name)
}

// PingGroupRange is the sysctl that holds the group IDs that may open ICMP echo sockets.
const PingGroupRange = "net.ipv4.ping_group_range"

var (
	ipcSysctls = []string{
		"fs.mqueue.msg_default", "fs.mqueue.msg_max", "fs.mqueue.msgsize_default", "fs.mqueue.msgsize_max", "fs.mqueue.queues_max",
		"kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem",
		"kernel.shm_rmid_forced", "kernel.shmall", "kernel.shmmax", "kernel.shmmni",
	}
	// safeSysctls extends the safe set of Kubernetes with common settings that allocate nothing
	// outside the container's cgroup.
	safeSysctls = []string{
		"kernel.shm_rmid_forced", "kernel.shmall", "kernel.shmmax", "net.core.somaxconn",
		"net.ipv4.conf.all.src_valid_mark", "net.ipv4.ip_local_port_range", "net.ipv4.ip_local_reserved_ports",
		"net.ipv4.ip_unprivileged_port_start", PingGroupRange, "net.ipv4.tcp_fin_timeout",
		"net.ipv4.tcp_keepalive_intvl", "net.ipv4.tcp_keepalive_probes", "net.ipv4.tcp_keepalive_time",
		"net.ipv4.tcp_syncookies", "net.ipv4.tcp_tw_reuse",
		"net.ipv6.conf.all.disable_ipv6", "net.ipv6.conf.default.disable_ipv6", "net.ipv6.conf.lo.disable_ipv6",
	}
	// hostNetworkSysctls are well-known parameters under net that only the host can set.
	hostNetworkSysctls = []string{
		"net.core.default_qdisc", "net.core.netdev_max_backlog", "net.core.rmem_default", "net.core.rmem_max",
		"net.core.wmem_default", "net.core.wmem_max", "net.ipv4.tcp_mem", "net.ipv4.udp_mem",
		"net.netfilter.nf_conntrack_max", "net.netfilter.nf_hooks_lwtunnel",
	}
)

// IsSafeSysctl reports whether any value of a sysctl leaves other workloads unaffected.
func IsSafeSysctl(name string) bool { return slices.Contains(safeSysctls, name) }

// IsNetworkSysctl reports whether a sysctl belongs to the network namespace.
func IsNetworkSysctl(name string) bool {
	return strings.HasPrefix(name, "net.") && !slices.Contains(hostNetworkSysctls, name)
}

// SysctlPath returns the file of a sysctl.
func SysctlPath(name string) string { return "/proc/sys/" + strings.ReplaceAll(name, ".", "/") }

const maxSysctlBytes = 256

// CheckSysctl returns an error if a container cannot set a sysctl. Only the server's kernel knows
// all network parameters and their ranges, so a valid sysctl can still fail at the start.
func CheckSysctl(name, value string) error {
	const digits = "0123456789"
	only := func(text, allowed string) bool { return strings.Trim(text, allowed) == "" }
	switch isIPC := slices.Contains(ipcSysctls, name); {
	case len(name) > maxSysctlBytes || !only(name, "abcdefghijklmnopqrstuvwxyz_-."+digits) || slices.Contains(strings.Split(name, "."), ""):
		return fmt.Errorf("invalid sysctl name %.60q (want a name such as net.core.somaxconn)", name)
	case !isIPC && !IsNetworkSysctl(name):
		return fmt.Errorf("sysctl %s is not namespaced and would affect the whole server: set it on the servers instead", name)
	case strings.TrimSpace(value) == "" || len(value) > maxSysctlBytes || strings.ContainsAny(value, "\n\x00"):
		return fmt.Errorf("sysctl %s: invalid value %.40q", name, value)
	case (isIPC || IsSafeSysctl(name)) && !only(value, digits+" \t,-"):
		return fmt.Errorf("sysctl %s: value %.40q is not numeric", name, value)
	}
	return nil
}
