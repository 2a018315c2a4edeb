package vmimport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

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
	for _, name := range m.readProxmox(archive.Configs["qemu-server.conf"], slices.Collect(maps.Keys(devices))) {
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

// readProxmox applies a machine's configuration and returns disks reordered with the boot disk
// first. disks must not be empty.
func (m *Machine) readProxmox(text string, disks []string) []string {
	conf := map[string]string{}
	now, _, _ := strings.Cut(text, "\n[") // the remaining sections describe snapshots
	for line := range strings.Lines(now) {
		key, value, _ := strings.Cut(line, ":")
		conf[key] = strings.TrimSpace(value)
	}
	slices.SortFunc(disks, numbered)
	for _, boots := range append(strings.Split(strings.TrimPrefix(conf["boot"], "order="), ";"), conf["bootdisk"]) {
		if i := slices.Index(disks, boots); i >= 0 {
			disks = slices.Concat([]string{boots}, disks[:i], disks[i+1:])
			break
		}
	}
	h := had{
		cpus:        cmp.Or(number(conf["vcpus"]), max(1, number(conf["cores"]))*max(1, number(conf["sockets"]))),
		memoryBytes: number(strings.TrimPrefix(conf["memory"], "current=")) << 20, uefi: conf["bios"] == "ovmf",
	}
	h.Q35, h.TPM = strings.Contains(conf["machine"], "q35"), conf["tpmstate0"] != ""
	h.SecureBoot = h.Q35 && strings.Contains(conf["efidisk0"], "pre-enrolled-keys=1")
	h.LocalTime = conf["localtime"] == "1" || conf["localtime"] == "" && strings.HasPrefix(conf["ostype"], "w")
	if h.Bus = strings.TrimRight(disks[0], digits); h.Bus == "scsi" {
		h.Bus = cmp.Or(conf["scsihw"], "lsi")
	}
	for _, key := range slices.SortedFunc(maps.Keys(conf), numbered) {
		switch nic := proxmoxNIC.FindStringSubmatch(conf[key]); {
		case strings.HasPrefix(key, "net") && nic != nil:
			h.NIC, h.macs = cmp.Or(h.NIC, nic[1]), append(h.macs, nic[2])
		case proxmoxDisk.MatchString(key) && !slices.Contains(disks, key) && !strings.Contains(conf[key], "media=cdrom"):
			m.note("disk %s is not in the backup", key)
		}
	}
	m.take(h)
	return disks
}

const digits = "0123456789"

// compareNumbered orders names so that scsi2 comes before scsi10.
func numbered(a, b string) int {
	return cmp.Or(cmp.Compare(strings.TrimRight(a, digits), strings.TrimRight(b, digits)), cmp.Compare(len(a), len(b)), cmp.Compare(a, b))
}
