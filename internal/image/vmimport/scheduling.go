package vmimport

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// This file converts start settings. It only reports CPU pinning, huge pages and host devices,
// because they describe the source host and could keep the machine from starting.

var proxmoxHostDevice = regexp.MustCompile(`^(hostpci|usb)\d+$`)

func (m *Machine) readProxmoxScheduling(conf map[string]string) {
	m.Spec.Template = conf["template"] == "1"
	m.readProxmoxStartup(conf["startup"])
	m.notePinning(conf["affinity"])
	if size := conf["hugepages"]; size != "" {
		m.noteHugePages(number(size) << 20)
	}
	for _, key := range slices.SortedFunc(maps.Keys(conf), compareNumbered) {
		if proxmoxHostDevice.MatchString(key) {
			m.noteHostDevice(key + ": " + conf[key])
		}
	}
}

// readProxmoxStartup converts a value of the form [order=]N,up=SECONDS,down=SECONDS.
func (m *Machine) readProxmoxStartup(text string) {
	if text == "" {
		return
	}
	fields := map[string]uint64{}
	for field := range strings.SplitSeq(text, ",") {
		key, value, named := strings.Cut(field, "=")
		if !named {
			key, value = "order", key
		}
		fields[key] = number(value)
	}
	order, ordered := fields["order"]
	up, down := time.Duration(fields["up"])*time.Second, time.Duration(fields["down"])*time.Second
	maxOrder := schema.LimitsAt(&argonv1.MachineSpec{}, "start_order").GetUint32().GetLte()
	maxDelay := schema.LimitsAt(&argonv1.MachineSpec{}, "start_delay").GetDuration().GetLte().AsDuration()
	if order > uint64(maxOrder) || max(up, down) > maxDelay || up > 0 && !ordered {
		m.note("startup setting %.60q is not imported: use --start-order, --start-delay and --stop-timeout", text)
		return
	}
	if ordered && order == 0 {
		order = 1
		m.note("start order 0 becomes 1, which is the first position")
	}
	m.Spec.StartOrder = uint32(order)
	if up > 0 {
		m.Spec.StartDelay = durationpb.New(up)
	}
	if down > 0 {
		m.Spec.StopTimeout = durationpb.New(down)
	}
}

func (m *Machine) noteLibvirtHostResources(domain element) {
	var pins []string
	for _, pin := range domain.first("cputune").all("vcpupin") {
		pins = append(pins, pin.attr("cpuset"))
	}
	m.notePinning(cmp.Or(strings.Join(slices.Compact(pins), ","), domain.first("vcpu").attr("cpuset")))
	for _, pages := range domain.first("memoryBacking").all("hugepages") {
		page := pages.first("page")
		page.Text = page.attr("size")
		m.noteHugePages(scaled(page))
	}
	for _, d := range domain.first("devices").all("hostdev") {
		words := []string{d.attr("type")}
		for _, part := range d.first("source").Children {
			for _, a := range part.Attrs {
				words = append(words, a.Name.Local+"="+a.Value)
			}
		}
		m.noteHostDevice(strings.Join(words, " "))
	}
}

func (m *Machine) notePinning(cpus string) {
	if cpus != "" {
		m.note("pinning to CPUs %.100q is not imported: choose CPUs of the new servers with --cpuset", cpus)
	}
}

func (m *Machine) noteHugePages(pageBytes uint64) {
	size := "2MiB"
	if pageBytes == 1<<30 {
		size = "1GiB"
	}
	m.note("huge pages are not imported: reserve them on the servers, and use --huge-pages %s", size)
}

func (m *Machine) noteHostDevice(device string) {
	m.note("host device %.100q is not imported: create a device pool, and use --host-device", device)
}
