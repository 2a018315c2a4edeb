package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// ovmf lists where distributions install x86-64 UEFI firmware: the code image and the template for
// the variable store.
var ovmf = []firmwareFiles{
	{"/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"},                 // Debian, Ubuntu
	{"/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"},             // Fedora
	{"/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"},         // Arch
	{"/usr/share/qemu/ovmf-x86_64-4m-code.bin", "/usr/share/qemu/ovmf-x86_64-4m-vars.bin"}, // openSUSE
	{"/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"},
}

// secureOVMF lists the Secure Boot builds, whose variable stores have the standard keys enrolled.
var secureOVMF = []firmwareFiles{
	{"/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"},              // Debian, Ubuntu
	{"/usr/share/edk2/ovmf/OVMF_CODE.secboot.fd", "/usr/share/edk2/ovmf/OVMF_VARS.secboot.fd"},     // Fedora
	{"/usr/share/qemu/ovmf-x86_64-smm-ms-code.bin", "/usr/share/qemu/ovmf-x86_64-smm-ms-vars.bin"}, // openSUSE
}

type firmwareFiles struct{ code, vars string }

var errNoFirmware = errors.New("UEFI guest firmware not found on this server: install it (Debian: " +
	"ovmf) or create the machine with --firmware bios")

// findFirmware returns the paths of the UEFI firmware installed on this server.
func findFirmware(m hypervisor.Model) (code, vars string, err error) {
	if b := hardware.BoardOf(m.Architecture); b.UEFI() {
		return b.FirmwareFile, b.VariablesFile, nil
	}
	places := ovmf
	if m.SecureBoot {
		places = secureOVMF
	}
	for _, f := range places {
		if _, err := os.Stat(f.code); err == nil {
			return f.code, f.vars, nil
		}
	}
	return "", "", errNoFirmware
}

// firmwareArgs returns the QEMU arguments for the UEFI firmware and for the volume that stores the
// UEFI variables. A guest without that volume gets fresh variables from the firmware's template.
// Such a guest can therefore start even if its previous variables were on a server that failed.
func firmwareArgs(s hypervisor.Spec) ([]string, error) {
	code, vars, err := findFirmware(s.Model)
	if err != nil {
		return nil, err
	}
	args := []string{"-blockdev", "driver=file,node-name=firmware,read-only=on,filename=" + escape(code)}
	if s.Model.SecureBoot { // only the firmware may write the variables
		args = append(args, "-global", "driver=cfi.pflash01,property=secure,value=on")
	}
	if d, has := diskIn(s, hypervisor.FirmwareStore); has {
		about, err := os.Stat(vars)
		if err != nil {
			return nil, fmt.Errorf("stat UEFI variable template: %w", err)
		}
		// Expose only as much of the volume as the firmware expects.
		return append(args, "-blockdev", fmt.Sprintf("driver=raw,node-name=vars,size=%d,file=%s", about.Size(), nodeOf(d))), nil
	}
	if err := copyFile(vars, varsFile(s.Dir)); err != nil {
		return nil, fmt.Errorf("create UEFI variable store: %w", err)
	}
	return append(args, "-blockdev", "driver=file,node-name=vars,filename="+escape(varsFile(s.Dir))), nil
}

// blankVarStore rewrites the QEMU arguments of a migration's destination guest, so that its UEFI
// variables are initially backed by zeros. QEMU reads the variables at startup, but their volume
// does not serve I/O until the migration completes. The real contents arrive with the guest's
// memory.
func blankVarStore(args []string, store hypervisor.Disk) []string {
	for i, arg := range args {
		if node, is := strings.CutSuffix(arg, ",file="+nodeOf(store)); is {
			args[i] = node + ",file.driver=null-co,file.read-zeroes=on"
		}
	}
	return args
}

// connectVarStore reconnects the UEFI variables of a migration's destination guest to their volume,
// undoing blankVarStore.
func (g *guest) connectVarStore(ctx context.Context, store hypervisor.Disk) error {
	sizes, err := g.monitor.nodes(ctx)
	if err != nil {
		return err
	}
	node := map[string]any{"driver": "raw", "node-name": "vars", "size": sizes["vars"], "file": nodeOf(store)}
	return g.monitor.executeWith(ctx, "blockdev-reopen", map[string]any{"options": []any{node}}, nil)
}

// initVarStore writes the UEFI variable template to the guest's firmware volume if the volume is
// still empty.
func initVarStore(ctx context.Context, s hypervisor.Spec) error {
	if d, has := diskIn(s, hypervisor.FirmwareStore); has {
		volume, err := nbdclient.Dial(ctx, d.Socket, nbdclient.Options{Export: d.Export})
		if err != nil {
			return fmt.Errorf("connect to UEFI variable store: %w", err)
		}
		return errors.Join(writeVarTemplate(volume, s.Model), volume.Close())
	}
	return nil
}

func writeVarTemplate(volume *nbdclient.Client, m hypervisor.Model) error {
	head := make([]byte, 512)
	if _, err := volume.ReadAt(head, 0); err != nil || bytes.ContainsFunc(head, func(r rune) bool { return r != 0 }) {
		return err
	}
	_, vars, err := findFirmware(m)
	if err != nil {
		return err
	}
	content, err := os.ReadFile(vars)
	if err != nil {
		return fmt.Errorf("read UEFI variable template: %w", err)
	}
	// The volume is empty, and the template for aarch64 is almost 64 MiB of zeros.
	sectors := len(bytes.TrimRight(content, "\x00"))/len(head) + 2
	content = content[:min(len(content), sectors*len(head))]
	// Write the first sector last, because it marks the store as initialized.
	for _, part := range []struct{ from, to int }{{len(head), len(content)}, {0, len(head)}} {
		if _, err := volume.WriteAt(content[part.from:part.to], int64(part.from)); err != nil {
			return fmt.Errorf("write UEFI variable store: %w", err)
		}
		if err := volume.Flush(); err != nil {
			return fmt.Errorf("write UEFI variable store: %w", err)
		}
	}
	return nil
}

// pflash returns the -machine options for UEFI firmware, or "" for a BIOS guest.
func pflash(s hypervisor.Spec) string {
	const flash = ",pflash0=firmware,pflash1=vars"
	switch {
	case s.Firmware != hypervisor.UEFI:
		return ""
	case s.Model.SecureBoot:
		return flash + ",smm=on"
	}
	return flash
}

func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	// Remove any existing file first. The Unix user that the guest runs as owns the directory, and
	// may have planted a symlink there.
	if err := os.Remove(to); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}
