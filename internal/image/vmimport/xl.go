package vmimport

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
	"github.com/argon-cluster/argon/internal/image/vmimport/chain"
)

// This file reads Xen domain configurations; see xl.cfg(5).

const xlQuoted = `"(?:[^"\\\n]|\\.)*"|'(?:[^'\\\n]|\\.)*'`

var (
	xlString   = regexp.MustCompile(`^(?:` + xlQuoted + `)$`)
	xlDiskList = regexp.MustCompile(`(?m)^\s*disk\s*=\s*\[`)
	// xlToken matches a comment, a string, a word, or any other single character. A quote that is never closed takes the rest
	// of its line, which would otherwise be scanned again for each further quote.
	xlToken = regexp.MustCompile(`#.*|` + xlQuoted + `|["'].*|[\w.]+|\S`)
	// xlPartition matches the name of a disk that the guest sees as a partition.
	xlPartition = regexp.MustCompile(`^(xv|s|h)d[a-z]+\d+$`)
	xlRoot      = regexp.MustCompile(`root=/dev/(\w+)`)
)

// xlHandled lists the settings that are imported, or that Argon replaces with its own equivalent.
var xlHandled = strings.Fields(`name uuid type builder vcpus memory disk vif bios firmware localtime kernel ramdisk root extra cmdline
	bootloader on_poweroff on_reboot on_crash serial vnc vnclisten sdl`)

func isXLConfig(f *chain.File) bool {
	if f.Size() > MaxDefinition {
		return false
	}
	text, _ := io.ReadAll(content(f))
	return !bytes.ContainsRune(text, 0) && xlDiskList.Match(text)
}

// xlConfig maps each setting to its values. Nested lists are flattened.
type xlConfig map[string][]string

func (c xlConfig) get(key string) string { return strings.Join(c[key], " ") }

func parseXL(text string) (xlConfig, error) {
	tokens := slices.DeleteFunc(xlToken.FindAllString(text, -1), func(t string) bool { return t[0] == '#' || t == ";" || t == "," })
	config := xlConfig{}
	for len(tokens) > 0 {
		if len(tokens) < 3 || tokens[1] != "=" {
			return nil, fmt.Errorf("invalid xl configuration at %.40q (want KEY = VALUE)", tokens[0])
		}
		key, ok := tokens[0], false
		if config[key], tokens, ok = parseXLValue(tokens[2:]); !ok {
			return nil, fmt.Errorf("invalid xl configuration: the value of %.40q is not a string, a number or a list", key)
		}
	}
	return config, nil
}

func parseXLValue(tokens []string) (values, rest []string, ok bool) {
	depth := 0
	for i, t := range tokens {
		switch {
		case t == "[":
			depth++
		case t == "]" && depth > 0:
			depth--
		case xlString.MatchString(t):
			values = append(values, xlUnescape.Replace(t[1:len(t)-1]))
		case t[0] >= '0' && t[0] <= '9':
			values = append(values, t)
		default:
			return nil, nil, false
		}
		if depth == 0 {
			return values, tokens[i+1:], true
		}
	}
	return nil, nil, false
}

var xlUnescape = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\'`, `'`)

// xlDisk is a disk specification; see xl-disk-configuration(5).
type xlDisk struct {
	target, format, vdev string
	cdrom                bool
}

func parseXLDisk(spec string) xlDisk {
	spec, target, _ := strings.Cut(spec, "target=") // The target extends to the end, commas included.
	d := xlDisk{target: target}
	var positional []string
	for field := range strings.SplitSeq(spec, ",") {
		switch key, value, named := strings.Cut(strings.TrimSpace(field), "="); {
		case key == "cdrom" || key == "devtype" && value == "cdrom":
			d.cdrom = true
		case !named:
			positional = append(positional, key)
		case key == "format":
			d.format = value
		case key == "vdev":
			d.vdev = value
		}
	}
	positional = append(positional, "", "", "")
	isFormat := func(word string) bool {
		return slices.Contains([]string{"", "raw", "qcow", "qcow2", "vhd", "qed"}, word)
	}
	if !isFormat(positional[1]) { // The old syntax is [FORMAT:]TARGET,VDEV,ACCESS.
		positional = slices.Insert(positional, 1, "")
	}
	d.target, d.format, d.vdev = cmp.Or(d.target, positional[0]), cmp.Or(d.format, positional[1]), cmp.Or(d.vdev, positional[2])
	for prefix, rest, found := strings.Cut(d.target, ":"); found &&
		!strings.Contains(prefix, "/"); prefix, rest, found = strings.Cut(rest, ":") {
		if d.target = rest; isFormat(prefix) {
			d.format = prefix
		}
	}
	vdev, cdrom := strings.CutSuffix(strings.TrimPrefix(d.vdev, "ioemu:"), ":cdrom")
	d.vdev, d.cdrom = vdev, d.cdrom || cdrom
	return d
}

// readXL sets m.Spec from an xl configuration, and returns its disks.
func (m *Machine) readXL(text string) ([]*definedDisk, error) {
	c, err := parseXL(strings.ToValidUTF8(text, "?"))
	if err != nil {
		return nil, err
	}
	h := sourceConfig{cpus: number(c.get("vcpus")), memoryBytes: number(c.get("memory")) << 20}
	h.LocalTime, h.uefi = c.get("localtime") == "1", c.get("bios") == "ovmf" || c.get("firmware") == "uefi" || c.get("firmware") == "ovmf"
	for _, vif := range c["vif"] {
		_, mac, _ := strings.Cut(vif, "mac=")
		mac, _, _ = strings.Cut(mac, ",")
		h.macs = append(h.macs, strings.TrimSpace(mac))
	}
	mode := "pv"
	if c.get("builder") == "hvm" {
		mode = "hvm"
	}
	if err := m.applyXen(h, cmp.Or(c.get("type"), mode)); err != nil {
		return nil, err
	}
	if kernel := c.get("kernel"); kernel != "" && !strings.Contains(kernel, "grub") && !strings.Contains(kernel, "hvmloader") {
		m.note("the kernel %.100q is not imported: "+
			"unless the disk has its own kernel and grub.cfg, use --kernel, --initrd and --cmdline", kernel)
	}
	line := c.get("extra")
	if root := c.get("root"); root != "" {
		line = "root=" + root + " " + line
	}
	m.keepCommandLine(cmp.Or(c.get("cmdline"), line))
	if c.get("bootloader") != "" {
		m.note(pygrubNote)
	}
	for _, key := range slices.Sorted(maps.Keys(c)) {
		if !slices.Contains(xlHandled, key) {
			m.note("the setting %.40q is not imported", key)
		}
	}
	return m.xlDisks(c), nil
}

// keepCommandLine records the kernel options that a guest got from dom0.
func (m *Machine) keepCommandLine(line string) {
	if line = strings.TrimSpace(line); line != "" {
		m.Spec.DirectBoot = &argonv1.DirectBoot{CommandLine: line}
		m.note("the kernel command line %.300q applies only with --kernel: otherwise add it to the guest's grub.cfg", line)
	}
}

const pygrubNote = "PV GRUB replaces pygrub: the disk needs /boot/grub/grub.cfg, because menu.lst is not read"

// xlDisks returns the disks of a domain in the order of their names, but with a root partition first.
func (m *Machine) xlDisks(c xlConfig) (disks []*definedDisk) {
	var all []xlDisk
	for _, spec := range c["disk"] {
		if d := parseXLDisk(spec); !d.cdrom {
			all = append(all, d)
		} else if d.target != "" {
			m.note("removable medium %.200q is not imported", d.target)
		}
	}
	root := xlRoot.FindStringSubmatch("root=" + c.get("root") + " " + c.get("extra") + " " + c.get("cmdline"))
	order := func(d xlDisk) string {
		if root != nil && d.vdev == root[1] && xlPartition.MatchString(d.vdev) {
			return ""
		}
		_, letters, _ := strings.Cut(d.vdev, "d")
		return letters
	}
	slices.SortStableFunc(all, func(a, b xlDisk) int { return cmp.Compare(order(a), order(b)) })
	for slot, d := range all {
		if _, letters, _ := strings.Cut(d.vdev, "d"); "xvd"+letters != xl.DiskName(slot) {
			m.note("disk %.20q becomes %s: update the guest's fstab and root= option, unless they use UUIDs", d.vdev, xl.DiskName(slot))
		}
		disks = append(disks, &definedDisk{Source: d.target, Raw: cmp.Or(d.format, "raw") == "raw"})
	}
	return disks
}

// applyXen builds m.Spec for a guest that comes from Xen. A PV or PVH guest may have no boot sector,
// so it stays on Xen. An HVM guest may also run in QEMU.
func (m *Machine) applyXen(h sourceConfig, domainType string) error {
	mode, ok := record.ParseEnum[argonv1.XenMode](domainType)
	if !ok {
		return fmt.Errorf("unsupported type of Xen domain %.30q (want pv, pvh or hvm)", domainType)
	}
	if h.uefi = h.uefi && mode == hardware.XenHVM; h.uefi {
		m.note("the machine runs in QEMU, because machines on Xen do not support UEFI")
		h.Bus, h.NIC = "sata", "e1000"
		m.applyConfig(h)
		return nil
	}
	m.applyConfig(h)
	m.Spec.Model = &argonv1.Model{Hypervisor: argonv1.Hypervisor_HYPERVISOR_XEN, XenMode: mode, Clock: m.Spec.GetModel().GetClock()}
	if mode == hardware.XenHVM {
		m.Spec.Model.Hypervisor = argonv1.Hypervisor_HYPERVISOR_UNSPECIFIED
		m.note("the machine can run on Xen or in QEMU: if the guest has no virtio drivers, use --hypervisor xen or --hardware legacy")
	}
	return nil
}
