package machine

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// platformFlags holds the flags that select a machine's architecture, hypervisor and kernel.
type platformFlags struct {
	architecture                cliflag.Architecture
	hypervisor, xenMode         string
	kernel, initrd, commandLine string
}

func (p *platformFlags) add(cmd *cobra.Command) {
	f := cmd.Flags()
	f.Var(&p.architecture, "arch",
		"CPU architecture of a new machine: "+strings.Join(cliflag.Architectures(), ", ")+
			" (default: that of the image, or of the servers)")
	f.StringVar(&p.hypervisor, "hypervisor", "", "hypervisor: qemu, xen, or any that fits (default any)")
	f.StringVar(&p.xenMode, "xen-mode", "",
		"type of domain on Xen: pv, pvh or hvm (default hvm); a machine with this flag prefers Xen servers")
	f.StringVar(&p.kernel, "kernel", "", "boot the kernel in this `IMAGE` instead of a boot loader on the disk")
	f.StringVar(&p.initrd, "initrd", "", "`IMAGE` with the initial RAM disk for direct kernel boot")
	f.StringVar(&p.commandLine, "cmdline", "", "kernel command line for direct kernel boot")
	completion.Words(cmd, "arch", cliflag.Architectures()...)
	completion.Words(cmd, "hypervisor", "any", "qemu", "xen")
	completion.Words(cmd, "xen-mode", cliflag.Enum[argonv1.XenMode]{}.Known()...)
}

func (p *platformFlags) fields() []specField {
	boot := put(func(m *argonv1.MachineSpec) {
		m.DirectBoot = &argonv1.DirectBoot{Kernel: p.kernel, Initrd: p.initrd, CommandLine: p.commandLine}
	})
	return []specField{
		{"arch", "model.architecture", put(func(m *argonv1.MachineSpec) { m.Model.Architecture = argonv1.Architecture(p.architecture) })},
		{"hypervisor", "model.hypervisor", func(m *argonv1.MachineSpec) (err error) {
			if p.hypervisor != "any" {
				m.Model.Hypervisor, err = cliflag.ParseEnum[argonv1.Hypervisor](p.hypervisor, "any, qemu or xen")
			}
			return err
		}},
		{"xen-mode", "model.xen_mode", func(m *argonv1.MachineSpec) (err error) {
			m.Model.XenMode, err = cliflag.ParseEnum[argonv1.XenMode](p.xenMode, "pv, pvh or hvm")
			return err
		}},
		{"kernel", "direct_boot.kernel", boot},
		{"initrd", "direct_boot.initrd", boot},
		{"cmdline", "direct_boot.command_line", boot},
	}
}

// formatHypervisor describes the hypervisors that a machine can use.
func formatHypervisor(s *argonv1.MachineSpec) string {
	p := hardware.PlatformOf(s)
	xen := fmt.Sprintf("xen (%s)", record.FormatEnum(p.XenMode))
	switch {
	case p.OnlyXen:
		return xen
	case p.PrefersXen:
		return xen + ", or else qemu"
	case p.XenMode != argonv1.XenMode_XEN_MODE_UNSPECIFIED:
		return "qemu, or else " + xen
	}
	return "qemu"
}

// formatFirmware describes how a machine boots.
func formatFirmware(s *argonv1.MachineSpec) string {
	if boot := s.GetDirectBoot(); boot != nil {
		return fmt.Sprintf("direct boot: kernel %s, initrd %s, command line %q",
			boot.GetKernel(), cmp.Or(boot.GetInitrd(), "none"), boot.GetCommandLine())
	}
	if p := hardware.PlatformOf(s); p.OnlyXen && p.XenMode != hardware.XenHVM {
		return "PV GRUB"
	}
	return cmp.Or(hardware.BoardOf(s.GetModel().GetArchitecture()).Firmware, record.FormatEnum(s.GetFirmware()))
}
