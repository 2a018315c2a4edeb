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

// Process returns the OCI process specification for running e as the given container user.
func Process(e Command, who specs.User) *specs.Process {
	p := &specs.Process{
		Args: e.Args, Env: e.Env, Cwd: path.Join("/", e.WorkDir), User: who, Terminal: e.Terminal, NoNewPrivileges: true,
		Capabilities: &specs.LinuxCapabilities{Bounding: capabilities},
		// Under memory pressure, the process is killed before the shim.
		OOMScoreAdj: new(int),
	}
	if who.UID == 0 {
		p.Capabilities.Permitted, p.Capabilities.Effective = capabilities, capabilities
	}
	p.Env = withDefault(p.Env, defaultPath)
	if e.Terminal {
		p.Env = withDefault(p.Env, "TERM=xterm")
	}
	return p
}

// withDefault adds variable (NAME=VALUE) to env unless env already sets it.
func withDefault(env []string, variable string) []string {
	name := variable[:strings.IndexByte(variable, '=')+1]
	if slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, name) }) {
		return env
	}
	return append([]string{variable}, env...)
}
