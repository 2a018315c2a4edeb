package runc

import (
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
)

// capabilities is Docker's default set, without CAP_MKNOD. It applies only within the container's
// own namespaces.
var capabilities = []string{
	"CAP_AUDIT_WRITE", "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL",
	"CAP_NET_BIND_SERVICE", "CAP_NET_RAW", "CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID",
	"CAP_SYS_CHROOT",
}

// defaultPath is used if the image does not set PATH.
const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Process returns the OCI process specification for running e as the given container user. The
// process also gets the added capabilities, which are named without the CAP_ prefix.
func Process(e Command, who specs.User, added []string) *specs.Process {
	p := &specs.Process{
		Args: e.Args, Env: e.Env, Cwd: path.Join("/", e.WorkDir), User: who, Terminal: e.Terminal, NoNewPrivileges: true,
		Capabilities: capabilitiesOf(who, added),
		// Under memory pressure, the process is killed before the shim.
		OOMScoreAdj: new(int),
	}
	p.Env = withDefault(p.Env, defaultPath)
	if e.Terminal {
		p.Env = withDefault(p.Env, "TERM=xterm")
	}
	return p
}

// capabilitiesOf returns the capability sets of a process. A user other than root gets only the
// added capabilities, which must be ambient to survive execve.
func capabilitiesOf(who specs.User, added []string) *specs.LinuxCapabilities {
	var extra []string
	for _, name := range added {
		extra = append(extra, "CAP_"+name)
	}
	all := slices.Concat(capabilities, extra)
	if who.UID == 0 {
		return &specs.LinuxCapabilities{Bounding: all, Permitted: all, Effective: all}
	}
	return &specs.LinuxCapabilities{Bounding: all, Permitted: extra, Effective: extra, Inheritable: extra, Ambient: extra}
}

// withDefault adds variable (NAME=VALUE) to env unless env already sets it.
func withDefault(env []string, variable string) []string {
	name := variable[:strings.IndexByte(variable, '=')+1]
	if slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, name) }) {
		return env
	}
	return append([]string{variable}, env...)
}
