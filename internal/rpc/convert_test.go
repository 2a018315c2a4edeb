package rpc

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/image/vmimport"
)

func TestConvertMachineDefinition(t *testing.T) {
	const (
		libvirt = argonv1.DefinitionFormat_DEFINITION_FORMAT_LIBVIRT
		proxmox = argonv1.DefinitionFormat_DEFINITION_FORMAT_PROXMOX
		incus   = argonv1.DefinitionFormat_DEFINITION_FORMAT_INCUS
	)
	w := newFixture(t)
	// Opening the FIFO would block forever.
	fifo := filepath.Join(t.TempDir(), "disk")
	w.must(syscall.Mkfifo(fifo, 0o600))
	for _, tt := range []struct {
		format            argonv1.DefinitionFormat
		text, disks, fail string
	}{
		{format: libvirt, text: `<domain><vcpu>3</vcpu><devices><disk><source file="` + fifo + `"/></disk></devices></domain>`, disks: fifo},
		{format: proxmox, text: "cores: 3\nboot: order=scsi1\nscsi0: " + fifo + "\nscsi1: x\nide2: none,media=cdrom\nscsihw: \xff\n", disks: "scsi1 scsi0"},
		{format: incus, text: "type: virtual-machine\nconfig: {instance: {expanded_config: {limits.cpu: '3'}}}"},
		{format: libvirt, text: `<!DOCTYPE d [<!ENTITY x SYSTEM "file://` + fifo + `">]><domain><vcpu>&x;</vcpu></domain>`, fail: "entity"},
		{format: libvirt, text: strings.Repeat("<a>", 50_000), fail: "depth"},
		{format: libvirt, text: strings.Repeat("<a>", 300_000), fail: "too many elements"},
		{format: libvirt, text: "<domain><devices>" + strings.Repeat("<interface/>", 257) + "</devices></domain>", fail: "more than 256"},
		{format: proxmox, text: "scsi0: x\n" + strings.Repeat("\n", vmimport.MaxDefinition), fail: "larger than"},
		{format: proxmox, text: "cores: 3", fail: "no disk"},
		{format: incus, text: "a: &a [*a]", fail: "aliases"},
		{fail: "format"},
	} {
		res, err := call(t, w.machines.ConvertMachineDefinition, &argonv1.ConvertMachineDefinitionRequest{Format: tt.format, Definition: []byte(tt.text)})
		if tt.fail != "" {
			wantError(t, err, connect.CodeInvalidArgument, tt.fail)
			continue
		}
		var disks []string
		for _, d := range res.GetDisks() {
			disks = append(disks, d.GetSource())
		}
		if err != nil || res.GetSpec().GetCpus() != 3 || strings.Join(disks, " ") != tt.disks {
			t.Errorf("%v: got %v, error %v; want 3 vCPUs and disks %q", tt.format, res, err, tt.disks)
		}
	}
}
