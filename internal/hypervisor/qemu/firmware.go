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
	"github.com/argon-cluster/argon/internal/volume/nbd/nbdclient"
)

// ovmf is where distributions keep UEFI firmware for guests of this kind: its
// code, and what it begins to keep its settings in.
var ovmf = []firmwareFiles{
	{"/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_VARS_4M.fd"},                 // Debian, Ubuntu
	{"/usr/share/edk2/ovmf/OVMF_CODE.fd", "/usr/share/edk2/ovmf/OVMF_VARS.fd"},             // Fedora
	{"/usr/share/edk2/x64/OVMF_CODE.4m.fd", "/usr/share/edk2/x64/OVMF_VARS.4m.fd"},         // Arch
	{"/usr/share/qemu/ovmf-x86_64-4m-code.bin", "/usr/share/qemu/ovmf-x86_64-4m-vars.bin"}, // openSUSE
	{"/usr/share/OVMF/OVMF_CODE.fd", "/usr/share/OVMF/OVMF_VARS.fd"},
}

// secureOVMF is the same with Secure Boot, and with the usual keys in the settings.
var secureOVMF = []firmwareFiles{
	{"/usr/share/OVMF/OVMF_CODE_4M.secboot.fd", "/usr/share/OVMF/OVMF_VARS_4M.ms.fd"},              // Debian, Ubuntu
	{"/usr/share/edk2/ovmf/OVMF_CODE.secboot.fd", "/usr/share/edk2/ovmf/OVMF_VARS.secboot.fd"},     // Fedora
	{"/usr/share/qemu/ovmf-x86_64-smm-ms-code.bin", "/usr/share/qemu/ovmf-x86_64-smm-ms-vars.bin"}, // openSUSE
}

type firmwareFiles struct{ code, vars string }

// errNoFirmware says what to do.
var errNoFirmware = errors.New("this server has no UEFI firmware for guests: install it (Debian: ovmf), or make the machine with --firmware bios")

// findFirmware is the firmware of this server.
func findFirmware(m hypervisor.Model) (code, vars string, err error) {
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

// firmwareArgs gives the guest its firmware, with the settings that it has in a volume. Without one they are as
// new: those of before may have been lost with another server, and a guest must start all the same.
func firmwareArgs(s hypervisor.Spec) ([]string, error) {
	code, vars, err := findFirmware(s.Model)
	if err != nil {
		return nil, err
	}
	args := []string{"-blockdev", "driver=file,node-name=firmware,read-only=on,filename=" + escape(code)}
	if s.Model.SecureBoot { // only the firmware writes its settings
		args = append(args, "-global", "driver=cfi.pflash01,property=secure,value=on")
	}
	if d, has := diskIn(s, hypervisor.FirmwareStore); has {
		about, err := os.Stat(vars)
		if err != nil {
			return nil, fmt.Errorf("looking at the settings of the guest's firmware: %w", err)
		}
		// Of the volume it is to see as much as it knows.
		return append(args, "-blockdev", fmt.Sprintf("driver=raw,node-name=vars,size=%d,file=%s", about.Size(), nodeOf(d))), nil
	}
	if err := copyFile(vars, varsFile(s.Dir)); err != nil {
		return nil, fmt.Errorf("making the settings of the guest's firmware: %w", err)
	}
	return append(args, "-blockdev", "driver=file,node-name=vars,filename="+escape(varsFile(s.Dir))), nil
}

// blankSettings changes the arguments of a guest that comes from elsewhere. QEMU reads the firmware's settings
// when it starts, but their volume answers only when the guest is here. So it reads zeros: the settings come
// with the guest's memory.
func blankSettings(args []string, store hypervisor.Disk) []string {
	for i, arg := range args {
		if node, is := strings.CutSuffix(arg, ",file="+nodeOf(store)); is {
			args[i] = node + ",file.driver=null-co,file.read-zeroes=on"
		}
	}
	return args
}

// connectSettings has such a guest write them to their volume from now on.
func (g *guest) connectSettings(ctx context.Context, store hypervisor.Disk) error {
	sizes, err := g.nodes(ctx)
	if err != nil {
		return err
	}
	node := map[string]any{"driver": "raw", "node-name": "vars", "size": sizes["vars"], "file": nodeOf(store)}
	return g.executeWith(ctx, "blockdev-reopen", map[string]any{"options": []any{node}}, nil)
}

// fillFirmware writes settings as new into a volume that has none yet.
func fillFirmware(ctx context.Context, s hypervisor.Spec) error {
	if d, has := diskIn(s, hypervisor.FirmwareStore); has {
		volume, err := nbdclient.Dial(ctx, d.Socket, nbdclient.Options{Export: d.Export})
		if err != nil {
			return fmt.Errorf("reach the settings of the guest's firmware: %w", err)
		}
		return errors.Join(fill(volume, s.Model), volume.Close())
	}
	return nil
}

func fill(volume *nbdclient.Client, m hypervisor.Model) error {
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
		return fmt.Errorf("read the firmware's settings as new: %w", err)
	}
	// The beginning last: only with it they are there.
	for _, part := range []struct{ from, to int }{{len(head), len(content)}, {0, len(head)}} {
		if _, err := volume.WriteAt(content[part.from:part.to], int64(part.from)); err != nil {
			return fmt.Errorf("write the firmware's settings: %w", err)
		}
		if err := volume.Flush(); err != nil {
			return fmt.Errorf("write the firmware's settings: %w", err)
		}
	}
	return nil
}

// pflash are the options of a machine type that starts with such firmware.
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
	// The directory is the guest's, who may have put a link there before.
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
