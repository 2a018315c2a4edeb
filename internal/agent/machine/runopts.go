package machine

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/runopts"
)

// runOptionsOf returns the runtime options of a container.
func runOptionsOf(c *argonv1.Container) runopts.Options {
	o := runopts.Options{
		AddCapabilities: c.GetCapabilities(), DropCapabilities: c.GetDropCapabilities(),
		NoNewPrivileges: c.GetNoNewPrivileges(), Groups: c.GetAdditionalGroups(), HostNetwork: c.GetHostNetwork(),
		System: c.GetSystem(), Init: c.GetInit(), StdinOpen: c.GetStdinOpen(), ShmBytes: c.GetShmBytes(), Sysctls: c.GetSysctls(),
		DNS: runopts.DNS{
			Hostname: c.GetHostname(), Domain: c.GetDomainName(),
			Servers: c.GetDnsServers(), Search: c.GetDnsSearch(), Options: c.GetDnsOptions(),
		},
	}
	for _, t := range c.GetTmpfs() {
		o.Tmpfs = append(o.Tmpfs, runopts.Tmpfs{
			Path: t.GetPath(), Bytes: t.GetSizeBytes(), Mode: t.GetMode(), UID: t.GetUid(), GID: t.GetGid(),
			Exec: t.GetExec(), ReadOnly: t.GetReadOnly(),
		})
	}
	for _, d := range c.GetDevices() {
		o.Devices = append(o.Devices, runopts.Device{
			HostPath: d.GetHostPath(), Path: cmp.Or(d.GetPath(), d.GetHostPath()), ReadOnly: d.GetReadOnly(),
		})
	}
	for _, l := range c.GetUlimits() { // -1 converts to runopts.Unlimited
		o.Ulimits = append(o.Ulimits, runopts.Ulimit{Name: l.GetName(), Soft: uint64(l.GetSoft()), Hard: uint64(l.GetHard())})
	}
	for _, h := range c.GetExtraHosts() {
		o.DNS.Hosts = append(o.DNS.Hosts, runopts.Host{Name: h.GetName(), Address: h.GetAddress()})
	}
	return o
}
