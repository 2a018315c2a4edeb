package runc

import (
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
)

// capabilities are those that Docker gives by default, without making devices. They hold
// within the container's own namespaces only.
var capabilities = []string{
	"CAP_AUDIT_WRITE", "CAP_CHOWN", "CAP_DAC_OVERRIDE", "CAP_FOWNER", "CAP_FSETID", "CAP_KILL",
	"CAP_NET_BIND_SERVICE", "CAP_NET_RAW", "CAP_SETFCAP", "CAP_SETGID", "CAP_SETPCAP", "CAP_SETUID",
	"CAP_SYS_CHROOT",
}

// defaultPath is where programs are looked for when the image doesn't say.
const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Process is a program in a container, as a user of the container's.
func Process(e App, who specs.User) *specs.Process {
	p := &specs.Process{
		Args: e.Args, Env: e.Env, Cwd: path.Join("/", e.WorkDir), User: who, Terminal: e.Terminal, NoNewPrivileges: true,
		Capabilities: &specs.LinuxCapabilities{Bounding: capabilities},
		// When memory is short, it goes before its keeper.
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

// withDefault is an environment with a variable that it need not have.
func withDefault(env []string, variable string) []string {
	name := variable[:strings.IndexByte(variable, '=')+1]
	if slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, name) }) {
		return env
	}
	return append([]string{variable}, env...)
}
