package app

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container/tmpfs"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/workload"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// This file defines the flags of `argon app run` and `argon app update` that have the syntax of
// `docker run`.

// optionFlags holds the flags that set a container's runtime options.
type optionFlags struct {
	env        workload.Env
	entrypoint string
	shm        cliflag.ByteSize
	reserved   cliflag.ByteSize
	sysctls    []string
	// plain holds the flags that need no parsing.
	plain argonv1.Container
	// lists holds the values for each of listOptions.
	lists [len(listOptions)][]string
}

func (o *optionFlags) add(cmd *cobra.Command) {
	o.env.Add(cmd)
	f := cmd.Flags()
	f.StringVar(&o.entrypoint, "entrypoint", "", workload.EntrypointUsage)
	f.BoolVar(&o.plain.Init, "init", false, "run an init process that forwards signals and reaps zombie processes")
	f.BoolVar(&o.plain.StdinOpen, "stdin-open", false, "keep standard input open instead of connecting it to /dev/null")
	f.BoolVar(&o.plain.HostNetwork, "host-network", false, "use the server's network interfaces instead of a network")
	f.BoolVar(&o.plain.ApiAccess, "api-access", false, "let the app reach the API and the metrics through the HTTP proxy 127.0.0.1:17440")
	f.BoolVar(&o.plain.NoNewPrivileges, "no-new-privileges", false, "ignore setuid bits and file capabilities")
	f.StringVar(&o.plain.StopSignal, "stop-signal", "", "stop instances with `SIGNAL` (default: the image's stop signal, or SIGTERM)")
	f.StringVar(&o.plain.Restart, "restart", "", "restart `POLICY` of the instances: always, no, on-failure or on-failure:N (default always)")
	f.StringVar(&o.plain.Hostname, "hostname", "",
		"host `NAME` inside the container, which may contain {instance} (default: the instance's name)")
	f.StringVar(&o.plain.DomainName, "domainname", "", "`DOMAIN` of the container's fully qualified host name")
	f.Var(&o.shm, "shm-size", "size of /dev/shm (default: half of the memory limit, and at least 64MiB)")
	f.Var(&o.reserved, "memory-reservation", "memory that a server reserves for each instance (default: the memory limit)")
	f.StringArrayVar(&o.sysctls, "sysctl", nil,
		"set a namespaced kernel parameter, as `NAME=VALUE`, such as net.core.somaxconn=1024 (repeatable)")
	for i, l := range listOptions {
		f.StringArrayVar(&o.lists[i], l.flag, nil, l.usage+" (repeatable)")
	}
}

// read applies the given flags to c.
func (o *optionFlags) read(given func(string) bool, c *argonv1.Container) error {
	for flag, set := range map[string]func(){
		"entrypoint":         func() { c.Command = []string{o.entrypoint} },
		"init":               func() { c.Init = o.plain.GetInit() },
		"stdin-open":         func() { c.StdinOpen = o.plain.GetStdinOpen() },
		"api-access":         func() { c.ApiAccess = o.plain.GetApiAccess() },
		"host-network":       func() { c.HostNetwork = o.plain.GetHostNetwork() },
		"no-new-privileges":  func() { c.NoNewPrivileges = o.plain.GetNoNewPrivileges() },
		"stop-signal":        func() { c.StopSignal = o.plain.GetStopSignal() },
		"restart":            func() { c.Restart = o.plain.GetRestart() },
		"hostname":           func() { c.Hostname = o.plain.GetHostname() },
		"domainname":         func() { c.DomainName = o.plain.GetDomainName() },
		"shm-size":           func() { c.ShmBytes = uint64(o.shm) },
		"memory-reservation": func() { c.MemoryReservationBytes = uint64(o.reserved) },
	} {
		if given(flag) {
			set()
		}
	}
	for _, text := range o.sysctls {
		name, value, ok := strings.Cut(text, "=")
		if !ok {
			return fmt.Errorf("invalid --sysctl %q: want NAME=VALUE", text)
		}
		proto.Merge(c, &argonv1.Container{Sysctls: map[string]string{name: value}})
	}
	for i, l := range listOptions {
		if err := l.of(c).add(l.flag, o.lists[i]); err != nil {
			return err
		}
	}
	env, err := o.env.Read()
	c.Environment = mergeEnv(c.GetEnvironment(), env)
	return err
}

// optionRemovals holds the flags that remove runtime options.
type optionRemovals struct {
	entrypoint bool
	sysctls    []string
	lists      [len(listOptions)][]string
}

func (r *optionRemovals) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.BoolVar(&r.entrypoint, "remove-entrypoint", false, "use the image's entrypoint again")
	f.StringArrayVar(&r.sysctls, "remove-sysctl", nil, "remove the sysctl with this `NAME` (repeatable)")
	for i, l := range listOptions {
		f.StringArrayVar(&r.lists[i], l.removeFlag, nil, l.removeUsage+" (repeatable)")
	}
}

func (r *optionRemovals) apply(c *argonv1.Container) error {
	if r.entrypoint {
		c.Command = nil
	}
	for i, l := range listOptions {
		if err := l.of(c).remove(l.removeFlag, r.lists[i]); err != nil {
			return err
		}
	}
	return cliflag.RemoveKeys(c.GetSysctls(), "remove-sysctl", r.sysctls)
}

// formatOptions returns a container's runtime options as flags.
func formatOptions(c *argonv1.Container) string {
	if c == nil {
		return ""
	}
	var flags []string
	for flag, set := range map[string]bool{
		"init": c.GetInit(), "stdin-open": c.GetStdinOpen(), "no-new-privileges": c.GetNoNewPrivileges(),
		"host-network": c.GetHostNetwork(), "api-access": c.GetApiAccess(),
	} {
		if set {
			flags = append(flags, "--"+flag)
		}
	}
	add := func(flag string, values ...string) {
		for _, v := range values {
			if v != "" {
				flags = append(flags, "--"+flag+" "+v)
			}
		}
	}
	add("stop-signal", c.GetStopSignal())
	add("restart", c.GetRestart())
	add("hostname", c.GetHostname())
	add("domainname", c.GetDomainName())
	add("shm-size", formatSize(c.GetShmBytes()))
	add("memory-reservation", formatSize(c.GetMemoryReservationBytes()))
	for name, value := range c.GetSysctls() {
		add("sysctl", name+"="+value)
	}
	slices.Sort(flags)
	for _, l := range listOptions {
		add(l.flag, l.of(c).values()...)
	}
	return strings.Join(flags, " ")
}

// listOptions describes the repeatable flags, each of which edits one list in a container.
var listOptions = [...]struct {
	flag, usage             string
	removeFlag, removeUsage string
	of                      func(*argonv1.Container) listEditor
}{
	{
		"cap-drop", "drop the Linux capability `CAP` from the default set, or ALL",
		"remove-cap-drop", "stop dropping the Linux capability `CAP`",
		func(c *argonv1.Container) listEditor { return words(&c.DropCapabilities, runopts.CapabilityName) },
	},
	{
		"group-add", "add the supplementary `GROUP`, by name or number",
		"remove-group", "remove the supplementary `GROUP`",
		func(c *argonv1.Container) listEditor { return words(&c.AdditionalGroups, strings.TrimSpace) },
	},
	{
		"dns", "resolve names outside the app's network with the name server at `IP`",
		"remove-dns", "stop using the name server at `IP`",
		func(c *argonv1.Container) listEditor { return words(&c.DnsServers, strings.TrimSpace) },
	},
	{
		"dns-search", "add the DNS search `DOMAIN`",
		"remove-dns-search", "remove the DNS search `DOMAIN`",
		func(c *argonv1.Container) listEditor { return words(&c.DnsSearch, strings.TrimSpace) },
	},
	{
		"dns-option", "add a resolver `OPTION`, such as ndots:2",
		"remove-dns-option", "remove the resolver `OPTION`",
		func(c *argonv1.Container) listEditor { return words(&c.DnsOptions, strings.TrimSpace) },
	},
	{
		"add-host", "add `NAME=IP` to /etc/hosts; the IP host-gateway stands for the instance's server",
		"remove-host", "remove the /etc/hosts entry with this `NAME`",
		func(c *argonv1.Container) listEditor {
			return entries[*argonv1.HostEntry]{&c.ExtraHosts, parseHost, formatHost, (*argonv1.HostEntry).GetName}
		},
	},
	{
		"tmpfs", "mount a tmpfs, as `PATH[:OPTION,...]`, with the options size=SIZE, mode=OCTAL, uid=N, gid=N, exec and ro",
		"remove-tmpfs", "unmount the tmpfs at `PATH`",
		func(c *argonv1.Container) listEditor {
			return entries[*argonv1.TmpfsMount]{&c.Tmpfs, tmpfs.Parse, formatTmpfs, (*argonv1.TmpfsMount).GetPath}
		},
	},
	{
		"ulimit", "set a resource limit, as `NAME=SOFT[:HARD]`, such as nofile=1024:4096; -1 means unlimited",
		"remove-ulimit", "remove the resource limit with this `NAME`",
		func(c *argonv1.Container) listEditor {
			return entries[*argonv1.Ulimit]{&c.Ulimits, parseUlimit, formatUlimit, (*argonv1.Ulimit).GetName}
		},
	},
	{
		"device", "add a device of the server, as `HOST_PATH[:PATH][:r|rw]`; needs a cluster admin",
		"remove-device", "remove the device with this `HOST_PATH`",
		func(c *argonv1.Container) listEditor {
			return entries[*argonv1.ContainerDevice]{&c.Devices, parseDevice, formatDevice, (*argonv1.ContainerDevice).GetHostPath}
		},
	},
}

// listEditor reads and changes a list in the syntax of its flags.
type listEditor interface {
	add(flag string, values []string) error
	remove(flag string, keys []string) error
	values() []string
}

// entries is a listEditor in which a new entry replaces an old entry with the same key.
type entries[T any] struct {
	list        *[]T
	parse       func(string) (T, error)
	format, key func(T) string
}

// words returns the editor of a list of strings.
func words(list *[]string, normalize func(string) string) listEditor {
	return entries[string]{list, func(s string) (string, error) { return normalize(s), nil }, normalize, normalize}
}

func (e entries[T]) add(flag string, values []string) error {
	var added []T
	for _, text := range values {
		entry, err := e.parse(text)
		if err != nil {
			return fmt.Errorf("invalid --%s %q: %w", flag, text, err)
		}
		added = append(added, entry)
	}
	*e.list = cliflag.AddEntries(*e.list, added, e.key)
	return nil
}

func (e entries[T]) remove(flag string, keys []string) error {
	return cliflag.RemoveEntries(e.list, flag, keys, func(entry T) []string { return []string{e.key(entry), e.format(entry)} })
}

func (e entries[T]) values() (list []string) {
	for _, entry := range *e.list {
		list = append(list, e.format(entry))
	}
	return list
}
