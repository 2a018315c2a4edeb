package vmimport

import (
	"archive/tar"
	"cmp"
	"fmt"
	"io"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
)

// This file reads the LXC containers of Proxmox VE (pct.conf(5)) and of Incus. Their archives are uploaded unchanged.
// Every setting is either converted, known to be in the container's own files, or listed in a note.

// proxmoxContainerConfig is the first entry of a vzdump backup of a container.
const proxmoxContainerConfig = "etc/vzdump/pct.conf"

// DefaultRootBytes is the size of a system container's root volume if none is given. It is also Proxmox VE's.
const DefaultRootBytes = 8 << 30

func (m *Machine) proxmoxContainer(f *chain.File, from io.Reader) error {
	archive := tar.NewReader(from)
	if _, err := archive.Next(); err != nil {
		return err
	}
	if _, err := m.convert(argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX_CONTAINER, archive, nil); err != nil {
		return err
	}
	if h, err := archive.Next(); err == nil && strings.HasSuffix(h.Name, "etc/vzdump/pct.fw") && h.Size > 0 {
		m.note("the firewall rules in /etc/vzdump/pct.fw are not imported: recreate them as firewall rules of its network")
	}
	m.addRootArchive(f, "")
	return nil
}

func (m *Machine) addRootArchive(f *chain.File, dir string) {
	u := unchanged(f)
	u.RootDir = dir
	m.Uploads = append(m.Uploads, u)
}

// newContainer starts m.Spec for a container. The source has written the network configuration to the container's files.
func (m *Machine) newContainer(architecture string) error {
	m.Spec = &argonv1.MachineSpec{Container: &argonv1.Container{System: true, OwnNetworkConfig: true}, Limits: &argonv1.Limits{}}
	switch a, ok := record.ParseArchitecture(architecture); {
	case architecture == "" || architecture == "i386" || architecture == "i686" || a == record.X86:
	case !ok:
		return fmt.Errorf("unsupported CPU architecture %.30q", architecture)
	default:
		m.Spec.Model = &argonv1.Model{Architecture: a}
	}
	return nil
}

// finishContainer reports the resources that were unlimited at the source.
func (m *Machine) finishContainer() {
	s := m.Spec
	if percent := s.GetLimits().GetCpuPercent(); percent > 0 {
		s.Cpus = cmp.Or(s.GetCpus(), (percent+99)/100)
		s.Limits.CpuPercent = min(percent, 100*min(s.GetCpus(), math.MaxUint16))
	}
	if s.GetCpus() == 0 {
		m.note("the container had no CPU limit: it gets 1 CPU, unless you give --cpus")
	}
	if s.GetMemoryBytes() == 0 {
		s.MemoryBytes = 1 << 30
		m.note("the container had no fixed memory limit: it gets 1 GiB, unless you give --memory")
	}
	s.MemoryBytes, s.DiskBytes = wholeMiB(s.GetMemoryBytes()), wholeMiB(cmp.Or(s.GetDiskBytes(), DefaultRootBytes))
}

func wholeMiB(bytes uint64) uint64 { return (min(bytes, math.MaxInt64) + 1<<20 - 1) >> 20 << 20 }

func (m *Machine) noteSetting(key, value string) {
	m.note("setting %.60s is not imported: %.100q", key, value)
}

// noteOption shortens the device's name first, because it would otherwise be copied for each of the options.
func (m *Machine) noteOption(device, option, value string) {
	m.noteSetting(fmt.Sprintf("%.30s %s", device, option), value)
}

// addContainerNIC adds a NIC. The NICs of a system container are named eth0, eth1 and so on.
func (m *Machine) addContainerNIC(name, mac string, addresses ...string) {
	if now := "eth" + strconv.Itoa(len(m.Spec.GetNetworks())); name != now {
		m.note("NIC %.30q becomes %s: change its name in the container's network configuration", name, now)
	}
	nic := &argonv1.NetworkInterface{}
	nic.Mac, _ = hypervisor.ParseMAC(mac) // A NIC without a valid address gets a new one.
	for _, text := range addresses {
		text, _, _ = strings.Cut(text, "/")
		if a, err := netip.ParseAddr(text); err == nil { // The others are words such as "dhcp".
			nic.Addresses = append(nic.Addresses, a.String())
		}
	}
	m.Spec.Networks = append(m.Spec.Networks, nic)
}

// proxmoxOptions parses a value of the form [FIRST,]KEY=VALUE,... It omits FIRST.
func proxmoxOptions(text string) map[string]string {
	options := map[string]string{}
	for option := range strings.SplitSeq(text, ",") {
		if key, value, ok := strings.Cut(option, "="); ok {
			options[key] = value
		}
	}
	return options
}

// proxmoxSize parses a size such as 8G, whose unit is binary.
func proxmoxSize(text string) uint64 {
	size, err := humanize.ParseBytes(text + "iB")
	if err != nil {
		size, _ = strconv.ParseUint(text, 10, 63)
	}
	return min(size, 1<<50)
}

// proxmoxNeutral lists the settings that are in the container's files, or that describe only the state at the source.
var proxmoxNeutral = []string{"", "arch", "hostname", "nameserver", "searchdomain", "timezone", "ostype", "lock", "parent", "onboot"}

func (m *Machine) readProxmoxContainer(text string) error {
	conf := parseProxmox(text)
	if err := m.newContainer(conf["arch"]); err != nil {
		return err
	}
	m.Spec.MemoryBytes, conf["unprivileged"] = 512<<20, cmp.Or(conf["unprivileged"], "0")
	for _, key := range slices.SortedFunc(maps.Keys(conf), compareNumbered) {
		if !strings.HasPrefix(key, "#") && !slices.Contains(proxmoxNeutral, key) {
			for value := range strings.SplitSeq(conf[key], "\n") {
				m.applyProxmoxSetting(key, value)
			}
		}
	}
	if strings.Contains(text, "\n[") {
		m.note("the snapshots are not imported")
	}
	m.finishContainer()
	return nil
}

func (m *Machine) applyProxmoxSetting(key, value string) {
	s, options := m.Spec, proxmoxOptions(value)
	switch strings.TrimRight(key, digits) {
	case "cores":
		s.Cpus = uint32(number(value))
	case "cpulimit":
		cpus, _ := strconv.ParseFloat(value, 64)
		s.Limits.CpuPercent = uint32(math.Ceil(min(max(cpus, 0), math.MaxUint16) * 100))
	case "cpuunits":
		s.Limits.CpuWeight = uint32(min(number(value), 10000))
	case "memory":
		s.MemoryBytes = number(value) << 20
	case "startup":
		m.readProxmoxStartup(value)
	case "template":
		s.Template = value == "1"
	case "rootfs":
		s.DiskBytes += proxmoxSize(options["size"])
	case "mp":
		if strings.HasPrefix(value, "/") {
			m.note("bind mount %s at %.100q is not imported, and a system container cannot mount host paths or a NAS: "+
				"copy its files into the container, or run the service as an app", key, options["mp"])
			return
		}
		if options["backup"] != "1" {
			m.note("mount point %s at %.100q is not in the backup: copy its files into the container", key, options["mp"])
			return
		}
		s.DiskBytes += proxmoxSize(options["size"])
		m.note("mount point %s at %.100q becomes a directory in the root volume", key, options["mp"])
	case "net":
		m.applyProxmoxNIC(key, options)
	case "unprivileged":
		if value != "1" {
			m.note("the container was privileged, and becomes unprivileged")
		}
	default:
		if value != "0" && value != "nesting=1" { // Every system container can nest namespaces.
			m.noteSetting(key, value)
		}
	}
}

func (m *Machine) applyProxmoxNIC(key string, options map[string]string) {
	m.addContainerNIC(options["name"], options["hwaddr"], options["ip"], options["ip6"])
	for _, option := range slices.Sorted(maps.Keys(options)) {
		switch value := options[option]; option {
		case "name", "hwaddr", "ip", "ip6", "gw", "gw6", "type":
		case "rate":
			megabytes, _ := strconv.ParseFloat(value, 64)
			m.Spec.Limits.NetworkBytesPerSecond = uint64(min(max(megabytes, 0), 1e6) * 1e6)
		default:
			m.noteOption(key, option, value)
		}
	}
}

func (m *Machine) applyIncusContainer(i *incusInstance) error {
	if err := m.newContainer(i.Architecture); err != nil {
		return err
	}
	for _, key := range slices.Sorted(maps.Keys(i.Config)) {
		if !m.applyIncusSetting(key, i.Config[key]) {
			m.noteSetting(key, i.Config[key])
		}
	}
	for _, name := range slices.SortedFunc(maps.Keys(i.Devices), compareNumbered) {
		d, converted := i.Devices[name], []string{"type"}
		switch {
		case d["type"] == "nic":
			mac := cmp.Or(d["hwaddr"], i.Config["volatile."+name+".hwaddr"])
			m.addContainerNIC(cmp.Or(d["name"], i.Config["volatile."+name+".name"], name), mac, d["ipv4.address"], d["ipv6.address"])
			converted = append(converted, "name", "hwaddr", "ipv4.address", "ipv6.address")
		case d["type"] == "disk" && d["path"] == "/":
			m.Spec.DiskBytes, _ = humanize.ParseBytes(d["size"])
			converted = append(converted, "path", "pool", "size")
		default:
			m.note("device %.60q of type %.30q is not imported", name, d["type"])
			continue
		}
		for _, option := range slices.Sorted(maps.Keys(d)) {
			if !slices.Contains(converted, option) {
				m.noteOption(name, option, d[option])
			}
		}
	}
	m.finishContainer()
	return nil
}

// applyIncusSetting reports whether a setting was converted or needs no conversion.
func (m *Machine) applyIncusSetting(key, value string) bool {
	s := m.Spec
	switch group, name, _ := strings.Cut(key, "."); {
	case group == "volatile", group == "image", key == "security.nesting", key == "boot.autostart", value == "false":
	case group == "environment":
		s.Container.Environment = append(s.Container.Environment, strings.ToValidUTF8(name+"="+value, "?"))
	case key == "limits.cpu":
		s.Cpus = uint32(min(incusCPUs(value), math.MaxUint32))
		return !strings.ContainsAny(value, ",-") // Only the number of the CPUs is kept.
	case key == "limits.memory":
		s.MemoryBytes, _ = humanize.ParseBytes(value)
		return s.GetMemoryBytes() != 0
	case key == "limits.processes":
		s.Container.PidsLimit = uint32(number(value))
	case key == "boot.host_shutdown_timeout" && number(value) > 0:
		s.StopTimeout = &durationpb.Duration{Seconds: int64(number(value))}
	default:
		return false
	}
	return true
}
