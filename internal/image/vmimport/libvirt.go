package vmimport

import (
	"bytes"
	"cmp"
	"encoding/xml"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/parselimit"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
)

// This file parses the output of `virsh dumpxml`. See libvirt's "Domain XML format".

// element is a generic XML element. libvirt stores nearly everything in attributes.
type element struct {
	XMLName  xml.Name
	Attrs    []xml.Attr `xml:",any,attr"`
	Text     string     `xml:",chardata"`
	Children []element  `xml:",any"`
}

func (e element) all(name string) []element {
	return slices.DeleteFunc(slices.Clone(e.Children), func(c element) bool { return c.XMLName.Local != name })
}

// first returns the first child with the given name, or an empty element.
func (e element) first(name string) element { return append(e.all(name), element{})[0] }

func (e element) attr(name string) string {
	for _, a := range e.Attrs {
		if a.Name.Local == name {
			return a.Value
		}
	}
	return ""
}

func isDomain(f *chain.File) bool {
	head := bytes.TrimSpace(f.At(0, 4096))
	return bytes.HasPrefix(head, []byte("<")) && bytes.Contains(head, []byte("<domain"))
}

// domain reads a libvirt or xl domain definition and finds the domain's disks among the supplied files.
func (m *Machine) domain(domain *chain.File, files chain.Files) (disks []*chain.Disk, err error) {
	format := argonv1.DefinitionFormat_DEFINITION_FORMAT_XL
	if isDomain(domain) {
		format = argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT
	}
	described, err := m.convert(format, content(domain), nil)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", domain.Name(), err)
	}
	for _, disk := range described {
		f, err := files.Find(disk.GetSource(), domain)
		if err != nil {
			return nil, err
		}
		d, err := files.Disk(f, disk.GetRaw())
		if err != nil {
			return nil, err
		}
		if base := disk.GetBackingSource(); base != "" && d.SelfContained() {
			return nil, fmt.Errorf("%s says that %s has the backing file %.200q, but the image header does not name it: "+
				"add it with `qemu-img rebase -u`",
				domain.Name(), f.Name(), base)
		}
		disks = append(disks, d)
	}
	return disks, nil
}

func sourceOf(disk element) string {
	s := disk.first("source")
	return cmp.Or(s.attr("file"), s.attr("dev"), s.attr("volume"), s.attr("name"))
}

// readDomain parses a domain and returns its disks, boot disk first.
func (m *Machine) readDomain(text []byte) ([]element, error) {
	var domain element
	if err := parselimit.UnmarshalXML(text, &domain); err != nil {
		return nil, fmt.Errorf("parse domain XML: %w", err)
	}
	os, devices, cpus := domain.first("os"), domain.first("devices"), domain.first("vcpu")
	h := sourceConfig{
		cpus: number(cmp.Or(cpus.attr("current"), cpus.Text)), memoryBytes: scaled(domain.first("memory")),
		uefi: os.attr("firmware") == "efi" || os.first("loader").attr("type") == "pflash",
	}
	h.Q35 = strings.Contains(os.first("type").attr("machine"), "q35")
	h.LocalTime = domain.first("clock").attr("offset") == "localtime"
	h.TPM, h.SecureBoot = len(devices.all("tpm")) > 0, os.first("loader").attr("secure") == "yes"
	for _, nic := range devices.all("interface") {
		h.macs = append(h.macs, nic.first("mac").attr("address"))
		h.NIC = cmp.Or(h.NIC, nic.first("model").attr("type"), "rtl8139")
	}
	disks := m.disksOf(devices)
	if len(disks) > 0 {
		h.Bus = busOf(disks[0], devices)
	}
	m.noteLibvirtHostResources(domain)
	if len(devices.all("filesystem")) > 0 {
		m.note("shared folders are not imported")
	}
	h.uuid = domain.first("uuid").Text
	if domain.attr("type") == "xen" {
		return disks, m.applyXen(h, cmp.Or(map[string]string{"hvm": "hvm", "xenpvh": "pvh"}[os.first("type").Text], "pv"))
	}
	h.cpuType, h.machineType = cmp.Or(domain.first("cpu").first("model").Text, domain.first("cpu").attr("mode")),
		os.first("type").attr("machine")
	h.HyperV = len(domain.first("features").all("hyperv")) > 0
	h.WatchdogStops = slices.Contains([]string{"poweroff", "shutdown"}, devices.first("watchdog").attr("action"))
	m.applyConfig(h)
	return disks, m.applyArchitecture(os.first("type").attr("arch"))
}

func (m *Machine) disksOf(devices element) (disks []element) {
	for _, d := range devices.all("disk") {
		if kind := d.attr("device"); kind != "cdrom" && kind != "floppy" {
			disks = append(disks, d)
		} else if sourceOf(d) != "" {
			m.note("removable medium %.200q is not imported", sourceOf(d))
		}
	}
	order := func(d element) uint64 { return cmp.Or(number(d.first("boot").attr("order")), math.MaxUint64) }
	slices.SortStableFunc(disks, func(a, b element) int { return cmp.Compare(order(a), order(b)) })
	return disks
}

func busOf(disk, devices element) string {
	bus := cmp.Or(disk.first("target").attr("bus"), "ide")
	if bus != "scsi" {
		return bus
	}
	for _, c := range devices.all("controller") {
		if model := c.attr("model"); c.attr("type") == "scsi" && model != "" && model != "lsilogic" {
			return model
		}
	}
	return "lsi" // libvirt maps lsilogic to QEMU's lsi
}

// scaled returns an element's size in bytes. Single-letter units are powers of 1024.
func scaled(e element) uint64 {
	unit := strings.TrimSuffix(cmp.Or(e.attr("unit"), "KiB"), "ytes")
	if len(unit) == 1 && !strings.EqualFold(unit, "b") {
		unit += "iB"
	}
	n, _ := humanize.ParseBytes(strings.TrimSpace(e.Text) + unit)
	return n
}
