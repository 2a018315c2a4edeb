package image

import (
	"cmp"
	"fmt"
	"io"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/parselimit"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file parses the OVF descriptor of an OVA (DMTF DSP0243).

// ovaContents describes the disks and machine in an OVA.
type ovaContents struct {
	disks []disk
	hints Hints
	// macs holds the address of each NIC, or "" if it is unspecified.
	macs []string
	// uuid is the system UUID, or "" if it is unspecified.
	uuid string
	// model is the hardware model that best matches the machine in the OVA. notes describes how
	// model differs from that machine's original hardware.
	model *argonv1.Model
	notes []string
}

// envelope is the subset of an OVF descriptor that is parsed. Elements match by local name in any
// namespace.
type envelope struct {
	Files []struct {
		ID          string `xml:"id,attr"`
		Href        string `xml:"href,attr"`
		Compression string `xml:"compression,attr"`
		Chunk       string `xml:"chunkSize,attr"`
	} `xml:"References>File"`
	Disks   []ovfDisk `xml:"DiskSection>Disk"`
	Systems []struct {
		Hardware struct {
			// OVF 2 has dedicated elements for disks and NICs.
			Items    []ovfItem `xml:"Item"`
			Storage  []ovfItem `xml:"StorageItem"`
			Ethernet []ovfItem `xml:"EthernetPortItem"`
			Config   []struct {
				Key   string `xml:"key,attr"`
				Value string `xml:"value,attr"`
			} `xml:"Config"`
			// Model is Argon's hardware model, as JSON.
			Model string `xml:"urn:argon:ovf Model"`
		} `xml:"VirtualHardwareSection"`
		VirtualBox virtualBoxHardware `xml:"Machine>Hardware"`
	} `xml:"VirtualSystem"`
}

type ovfDisk struct {
	ID       string `xml:"diskId,attr"`
	File     string `xml:"fileRef,attr"`
	Capacity string `xml:"capacity,attr"`
	Units    string `xml:"capacityAllocationUnits,attr"`
}

type ovfItem struct {
	ID       string `xml:"InstanceID"`
	Type     int    `xml:"ResourceType"`
	SubType  string `xml:"ResourceSubType"`
	Quantity string `xml:"VirtualQuantity"`
	Units    string `xml:"AllocationUnits"`
	Host     string `xml:"HostResource"`
	Address  string `xml:"Address"`
	Parent   string `xml:"Parent"`
	OnParent string `xml:"AddressOnParent"`
}

// The relevant CIM resource types.
const (
	ovfCPU      = 3
	ovfMemory   = 4
	ovfIDE      = 5
	ovfSCSI     = 6
	ovfEthernet = 10
	ovfDrive    = 17
	ovfOtherBus = 20
	// ovfLogicalDisk is the type that OVF 2 uses for a disk in a StorageItem.
	ovfLogicalDisk = 31
)

func (i ovfItem) isDisk() bool { return i.Type == ovfDrive || i.Type == ovfLogicalDisk }

func parseOVF(text []byte, files map[string]section, f io.ReaderAt) (*ovaContents, error) {
	var e envelope
	if err := parselimit.UnmarshalXML(text, &e); err != nil {
		return nil, notImagef("parse OVA descriptor: %.120s", err)
	}
	if len(e.Systems) != 1 {
		return nil, notImagef("the OVA describes %d machines, but only single-machine OVAs can be imported", len(e.Systems))
	}
	hardware := e.Systems[0].Hardware
	if len(hardware.Items)+len(hardware.Storage)+len(hardware.Ethernet) > maxOVAItems { // ordering the drives is quadratic
		return nil, notImagef("the OVA describes more than %d hardware items", maxOVAItems)
	}
	items := slices.Concat(hardware.Items, hardware.Storage, hardware.Ethernet)
	var d ovaContents
	for _, item := range items {
		quantity, err := strconv.ParseInt(strings.TrimSpace(item.Quantity), 10, 64)
		switch {
		case item.Type == ovfEthernet:
			d.hints.Networks++
			d.macs = append(d.macs, ovfMAC(item.Address))
		case err != nil || quantity <= 0:
		case item.Type == ovfCPU:
			d.hints.CPUs = int(min(quantity, 1<<16))
		case item.Type == ovfMemory:
			if unit := ovfUnit(item.Units, 1<<20); quantity <= (1<<62)/unit {
				d.hints.MemoryBytes = quantity * unit
			}
		}
	}
	for _, c := range hardware.Config {
		switch c.Key {
		case "firmware":
			d.hints.Firmware = map[string]string{"efi": "uefi", "bios": "bios"}[c.Value]
		case "uuid":
			d.uuid = hypervisor.ParseUUID(c.Value)
		}
	}
	e.Systems[0].VirtualBox.addTo(&d)
	hosts, first := drives(items)
	d.model, d.notes = ovfModel(hardware.Model, first, items)
	var err error
	d.disks, err = ovfDisks(e, hosts, files, f)
	return &d, err
}

// ovfMAC returns a MAC address in canonical form, or "" if it is missing or not valid for a NIC.
func ovfMAC(s string) string {
	s = strings.TrimSpace(s)
	if len(s) == 12 {
		s = s[:4] + "." + s[4:8] + "." + s[8:]
	}
	mac, err := hypervisor.ParseMAC(s)
	if err != nil {
		return ""
	}
	return mac
}

// drives returns the OVF HostResource references of the machine's disks in the order in which
// firmware enumerates them: by controller address, then by address on the controller. Items without
// an address keep their order in the descriptor. drives also returns the controller of the first
// disk.
func drives(items []ovfItem) (hosts []string, first ovfItem) {
	type place struct {
		controller, address int
		host                string
	}
	number := func(s string) int {
		n, err := strconv.Atoi(strings.TrimSpace(s))
		if err != nil {
			return 0
		}
		return n
	}
	// Sort controllers by type, in document order, and then by address.
	var controllers []ovfItem
	types := map[int]int{}
	for i, item := range items {
		if !item.isDisk() && item.Type != ovfEthernet {
			controllers = append(controllers, item)
			if _, known := types[item.Type]; !known {
				types[item.Type] = i
			}
		}
	}
	slices.SortStableFunc(controllers, func(a, b ovfItem) int {
		return cmp.Or(cmp.Compare(types[a.Type], types[b.Type]), cmp.Compare(number(a.Address), number(b.Address)))
	})
	var places []place
	for _, item := range items {
		if item.isDisk() {
			at := slices.IndexFunc(controllers, func(c ovfItem) bool { return item.Parent != "" && c.ID == item.Parent })
			places = append(places, place{at, number(item.OnParent), strings.TrimSpace(item.Host)})
		}
	}
	slices.SortStableFunc(places, func(a, b place) int {
		return cmp.Or(cmp.Compare(a.controller, b.controller), cmp.Compare(a.address, b.address))
	})
	if len(places) > 0 && places[0].controller >= 0 {
		first = controllers[places[0].controller]
	}
	for _, p := range places {
		hosts = append(hosts, p.host)
	}
	return hosts, first
}

// ovfDisks returns the machine's disks in order, followed by any unreferenced disks.
func ovfDisks(e envelope, drives []string, files map[string]section, f io.ReaderAt) ([]disk, error) {
	byID, order := map[string]ovfDisk{}, []ovfDisk{}
	for _, d := range e.Disks {
		byID[d.ID] = d
	}
	for _, host := range drives {
		// host is "ovf:/disk/ID", or "ovf:/file/ID" for a disk without a Disk element.
		if id := path.Base(host); path.Base(path.Dir(host)) == "file" {
			order = append(order, ovfDisk{ID: host, File: id})
		} else if d, ok := byID[id]; ok {
			order = append(order, d)
		}
	}
	var disks []disk
	seen := map[string]bool{}
	for _, d := range append(order, e.Disks...) {
		if seen[d.ID] || d.File != "" && seen["file "+d.File] {
			continue
		}
		seen[d.ID], seen["file "+d.File] = true, true
		if len(disks) == maxOVADisks {
			return nil, notImagef("the OVA contains more than %d disks", maxOVADisks)
		}
		found, err := ovfDiskOf(e, d, files, f)
		if err != nil {
			return nil, err
		}
		disks = append(disks, found)
	}
	if len(disks) == 0 {
		return nil, notImagef("the OVA contains no disk")
	}
	return disks, nil
}

// ovfDiskOf locates a disk's file. A disk without a file is blank.
func ovfDiskOf(e envelope, d ovfDisk, files map[string]section, f io.ReaderAt) (disk, error) {
	if d.File == "" {
		n, err := strconv.ParseUint(strings.TrimSpace(d.Capacity), 10, 62)
		unit := uint64(ovfUnit(d.Units, 1))
		if err != nil || n == 0 || n > MaxSize/unit {
			return disk{}, notImagef("OVA disk %.60q has no file and an invalid capacity %.60q", d.ID, d.Capacity)
		}
		return disk{empty: true, virtual: wholeSectors(int64(n * unit))}, nil
	}
	for _, file := range e.Files {
		if file.ID != d.File {
			continue
		}
		s, ok := files[ovfName(file.Href, files)]
		switch {
		case !ok:
			return disk{}, notImagef("the OVA does not contain %.60q, which its descriptor references", file.Href)
		case file.Compression != "" && file.Compression != "identity", file.Chunk != "":
			return disk{}, notImagef("OVA member %.60q is compressed or split: unpack it first", file.Href)
		}
		format, err := detectFormatAt(io.NewSectionReader(f, s.off, s.size), s.size)
		if err != nil {
			return disk{}, fmt.Errorf("OVA member %.60q: %w", file.Href, err)
		}
		if format == OVA {
			return disk{}, notImagef("OVA member %.60q is an archive, not a disk", file.Href)
		}
		return disk{format: format, section: s}, nil
	}
	return disk{}, notImagef("the OVA descriptor does not define file %.60q for disk %.60q", d.File, d.ID)
}

// ovfName resolves a descriptor's file reference to a member name. The reference is a URI, but some
// tools write the name unescaped.
func ovfName(href string, files map[string]section) string {
	name := strings.TrimPrefix(href, "./")
	if _, ok := files[name]; ok {
		return name
	}
	if plain, err := url.PathUnescape(name); err == nil {
		return plain
	}
	return name
}

func detectFormatAt(r io.ReaderAt, size int64) (Format, error) {
	head := make([]byte, min(size, peekSize))
	if err := readAt(r, head, 0); err != nil {
		return "", fmt.Errorf("read header of the disk image: %w", err)
	}
	return detectFormat(head, "")
}

// ovfUnit converts a unit such as "byte * 2^20" or "MegaBytes" to bytes. It returns fallback if the
// unit is missing or unknown.
func ovfUnit(s string, fallback int64) int64 {
	s = strings.ToLower(strings.ReplaceAll(s, " ", ""))
	if power, ok := strings.CutPrefix(s, "byte*2^"); ok {
		if n, err := strconv.Atoi(power); err == nil && n >= 0 && n <= 40 {
			return 1 << n
		}
	}
	switch {
	case strings.HasPrefix(s, "mega"), s == "mb":
		return 1 << 20
	case strings.HasPrefix(s, "giga"), s == "gb":
		return 1 << 30
	case strings.HasPrefix(s, "kilo"), s == "kb":
		return 1 << 10
	case s == "byte", s == "bytes":
		return 1
	}
	return fallback
}
