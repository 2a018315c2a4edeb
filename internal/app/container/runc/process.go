package runc

import (
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/argon-cluster/argon/internal/host/runopts"
)

// defaultPath is used if the image does not set PATH.
const defaultPath = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// Process returns the OCI process specification for running e as the given container user.
func Process(e Command, who specs.User, o *runopts.Options) *specs.Process {
	p := &specs.Process{
		Args: e.Args, Env: e.Env, Cwd: path.Join("/", e.WorkDir), User: who, Terminal: e.Terminal, NoNewPrivileges: o.NoNewPrivileges,
		Capabilities: capabilitiesOf(who, o), ConsoleSize: e.Window,
		// Under memory pressure, the process is killed before the shim.
		OOMScoreAdj: new(o.OOMScoreAdj),
	}
	p.Env = withDefault(p.Env, defaultPath)
	if e.Terminal {
		p.Env = withDefault(p.Env, "TERM=xterm")
	}
	return p
}

// capabilitiesOf returns the capability sets of a process. As in Docker, a user other than root starts with none, and
// gains them only from a setuid program or from file capabilities.
func capabilitiesOf(who specs.User, o *runopts.Options) *specs.LinuxCapabilities {
	all := ociCapabilities(o.Capabilities())
	if who.UID == 0 {
		return &specs.LinuxCapabilities{Bounding: all, Permitted: all, Effective: all}
	}
	return &specs.LinuxCapabilities{Bounding: all}
}

func ociCapabilities(names []string) (prefixed []string) {
	for _, name := range names {
		prefixed = append(prefixed, "CAP_"+name)
	}
	return prefixed
}

// withDefault adds variable (NAME=VALUE) to env unless env already sets it.
func withDefault(env []string, variable string) []string {
	name := variable[:strings.IndexByte(variable, '=')+1]
	if slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, name) }) {
		return env
	}
	return append([]string{variable}, env...)
}
