package vmimport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/vmimport/vma"
)

// This file reads vzdump backups of machines. See qm.conf(5) of Proxmox VE.

var (
	proxmoxDisk = regexp.MustCompile(`^(ide|sata|scsi|virtio)\d+$`)
	proxmoxNIC  = regexp.MustCompile(`([\w-]+)=((?:\w\w:){5}\w\w)`)
)

func (m *Machine) proxmox(ctx context.Context, from io.Reader) error {
	archive, err := vma.Open(from)
	if err != nil {
		return err
	}
	devices := map[string]*vma.Device{}
	for _, d := range archive.Devices {
		if name := strings.TrimPrefix(d.Name, "drive-"); proxmoxDisk.MatchString(name) {
			devices[name] = d
		}
	}
	if len(devices) == 0 {
		return errors.New("the backup has no disk")
	}
	disks, err := m.convert(argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX,
		strings.NewReader(archive.Configs["qemu-server.conf"]), slices.Collect(maps.Keys(devices)))
	if err != nil {
		return err
	}
	for _, disk := range disks {
		name := disk.GetSource()
		if devices[name] == nil {
			return fmt.Errorf("disk %.60q is not in the backup", name)
		}
		raw, err := m.addRaw(name)
		if err != nil {
			return err
		}
		if err := raw.Truncate(devices[name].Size); err != nil {
			return err
		}
		devices[name].To = raw
	}
	return archive.Extract(ctx)
}

// readProxmox sets m.Spec from a Proxmox VE configuration. It returns the disk names with the boot
// disk first. disks must not be empty.
func (m *Machine) readProxmox(text string, disks []string) []string {
	conf := parseProxmox(text)
	slices.SortFunc(disks, compareNumbered)
	for _, boots := range append(strings.Split(strings.TrimPrefix(conf["boot"], "order="), ";"), conf["bootdisk"]) {
		if i := slices.Index(disks, boots); i >= 0 {
			disks = slices.Concat([]string{boots}, disks[:i], disks[i+1:])
			break
		}
	}
	h := sourceConfig{
		cpus:        cmp.Or(number(conf["vcpus"]), max(1, number(conf["cores"]))*max(1, number(conf["sockets"]))),
		memoryBytes: number(strings.TrimPrefix(conf["memory"], "current=")) << 20, uefi: conf["bios"] == "ovmf",
	}
	for option := range strings.SplitSeq(conf["smbios1"], ",") {
		if uuid, ok := strings.CutPrefix(option, "uuid="); ok {
			h.uuid = uuid
		}
	}
	h.Q35, h.TPM = strings.Contains(conf["machine"], "q35"), conf["tpmstate0"] != ""
	h.cpuType, _, _ = strings.Cut(strings.TrimPrefix(conf["cpu"], "cputype="), ",")
	h.machineType = proxmoxMachineType.FindString(conf["machine"])
	h.HyperV = proxmoxHyperV.MatchString(conf["ostype"])
	h.WatchdogStops = strings.Contains(conf["watchdog"], "poweroff") || strings.Contains(conf["watchdog"], "shutdown")
	h.SecureBoot = h.Q35 && strings.Contains(conf["efidisk0"], "pre-enrolled-keys=1")
	h.LocalTime = conf["localtime"] == "1" || conf["localtime"] == "" && strings.HasPrefix(conf["ostype"], "w")
	if h.Bus = strings.TrimRight(disks[0], digits); h.Bus == "scsi" {
		h.Bus = cmp.Or(conf["scsihw"], "lsi")
	}
	for _, key := range slices.SortedFunc(maps.Keys(conf), compareNumbered) {
		switch nic := proxmoxNIC.FindStringSubmatch(conf[key]); {
		case strings.HasPrefix(key, "net") && nic != nil:
			h.NIC, h.macs = cmp.Or(h.NIC, nic[1]), append(h.macs, nic[2])
		case proxmoxDisk.MatchString(key) && !slices.Contains(disks, key) && !strings.Contains(conf[key], "media=cdrom"):
			m.note("disk %s is not in the backup", key)
		}
	}
	m.applyConfig(h)
	m.readProxmoxScheduling(conf)
	return disks
}

var (
	proxmoxMachineType = regexp.MustCompile(`pc-\w+-[\d.]+`)
	// proxmoxHyperV matches the types of Windows Vista and later.
	proxmoxHyperV = regexp.MustCompile(`^(wvista|w2k8|win\d+)$`)
)

const digits = "0123456789"

// compareNumbered orders names so that scsi2 comes before scsi10.
func compareNumbered(a, b string) int {
	return cmp.Or(cmp.Compare(strings.TrimRight(a, digits), strings.TrimRight(b, digits)), cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
}

// parseProxmox returns the current settings of a configuration.
func parseProxmox(text string) map[string]string {
	values := map[string][]string{}
	now, _, _ := strings.Cut(text, "\n[") // the remaining sections describe snapshots
	for line := range strings.Lines(now) {
		key, value, _ := strings.Cut(line, ":")
		if key = strings.TrimSpace(key); !strings.HasPrefix(key, "lxc.") { // Only such keys can be repeated.
			delete(values, key)
		}
		values[key] = append(values[key], strings.TrimSpace(value))
	}
	conf := map[string]string{}
	for key, list := range values {
		conf[key] = strings.TrimSpace(strings.Join(list, "\n"))
	}
	return conf
}

// proxmoxDisks validates the given disk names. If there are none, it returns the disks in the
// configuration. The result is not empty.
func proxmoxDisks(text string, given []string) ([]string, error) {
	disks := slices.Clone(given)
	if len(disks) == 0 {
		for key, value := range parseProxmox(text) {
			if proxmoxDisk.MatchString(key) && !strings.Contains(value, "media=cdrom") {
				disks = append(disks, key)
			}
		}
	}
	switch {
	case len(disks) == 0:
		return nil, errors.New("the machine definition has no disk")
	case len(disks) > maxDevices:
		return nil, errTooManyDevices
	}
	for _, name := range disks {
		if !proxmoxDisk.MatchString(name) {
			return nil, fmt.Errorf("invalid disk name %.60q", name)
		}
	}
	return disks, nil
}
