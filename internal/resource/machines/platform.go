package machines

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// This file validates a machine's architecture, hypervisor and direct kernel boot.

// setDefaultArchitecture chooses the architecture of a new machine whose request has none. The
// disk image may be nil.
func setDefaultArchitecture(st *catalog.State, s *argonv1.MachineSpec, disk *catalogv1.Image) {
	if s.GetModel().GetArchitecture() != argonv1.Architecture_ARCHITECTURE_UNSPECIFIED {
		return
	}
	known := slices.Concat(catalog.Named(&st.Images, s.GetDirectBoot().GetKernel()).GetArchitectures(), disk.GetArchitectures())
	if len(known) == 0 && len(s.GetVolumeIds()) == 0 { // Existing and imported disks may come from anywhere.
		known = record.ComputeArchitectures(st.Servers.Values()) // In a mixed cluster, x86-64 comes first.
	}
	if len(known) > 0 && known[0] != record.X86 {
		s.Model = cmp.Or(s.GetModel(), &argonv1.Model{})
		s.Model.Architecture = known[0]
	}
}

// checkPlatform returns an error if the machine's architecture or hypervisor lacks something that
// the machine needs.
func checkPlatform(m *catalogv1.Machine, hasFloppy bool) error {
	s, name := m.GetSpec(), m.GetMeta().GetName()
	if record.IsContainer(m) {
		return nil
	}
	if err := hardware.CheckPlatform(s); err != nil {
		return resource.Invalidf("machine %s: %w", name, err)
	}
	onXen := record.Active(m) && m.GetStatus().GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN
	if obstacle := hardware.XenObstacle(s); onXen && obstacle != "" {
		return resource.Errorf(resource.ReasonRunning, "%s runs on Xen, where machines do not support %s", subject(m), obstacle).
			Suggest(resource.Remedy(resource.ActionStop, "machine", name))
	}
	if hasFloppy && (onXen || hardware.WantsXen(s.GetModel()) || !hardware.BoardOf(s.GetModel().GetArchitecture()).IsPC()) {
		return resource.Invalidf("machine %s: only x86-64 machines in QEMU have a floppy drive", name)
	}
	return nil
}

// checkBootOnce returns an error if a machine's platform cannot boot from the given device.
func checkBootOnce(s *argonv1.MachineSpec, device argonv1.BootFrom) error {
	if record.IsSystemContainer(s) {
		return errors.New("a system container cannot boot from a device")
	}
	if s.GetDirectBoot() != nil {
		return errors.New("a machine with direct kernel boot cannot boot from a device")
	}
	s = proto.CloneOf(s)
	s.Model = hardware.Merge(s.GetModel(), &argonv1.Model{Boot: device})
	return hardware.CheckPlatform(s)
}

func architectureOf(m *catalogv1.Machine) argonv1.Architecture {
	return cmp.Or(m.GetSpec().GetModel().GetArchitecture(), record.X86)
}

// checkImages returns an error if one of the named images is known to be for another architecture.
func checkImages(st *catalog.State, m *catalogv1.Machine, names ...string) error {
	for _, name := range names {
		if known := catalog.Named(&st.Images, name).GetArchitectures(); len(known) > 0 && !slices.Contains(known, architectureOf(m)) {
			return resource.Invalidf("machine %s: image %s is for %s, not %s",
				m.GetMeta().GetName(), name, record.FormatArchitectures(known), record.FormatEnum(architectureOf(m)))
		}
	}
	return nil
}

// startsInPVGRUB reports whether a new machine is about to run PV GRUB with its image as the only disk.
func startsInPVGRUB(s *argonv1.MachineSpec) bool {
	return hardware.WantsXen(s.GetModel()) && hardware.XenMode(s.GetModel()) != hardware.XenHVM &&
		s.GetImage() != "" && s.GetDirectBoot() == nil && len(s.GetVolumeIds()) == 0 && s.GetCd() == ""
}

// checkXenBoot returns an error if a new machine's image is known not to boot with PV GRUB. It
// warns if the image cannot be inspected.
func checkXenBoot(ctx context.Context, w standard.Write, s *argonv1.MachineSpec) error {
	if !startsInPVGRUB(s) {
		return nil
	}
	found, err := images.InspectForXen(ctx, w.Env, w.State, catalog.Named(&w.State.Images, s.GetImage()))
	var missing string
	mode := hardware.XenMode(s.GetModel())
	switch {
	case err != nil:
		w.Warnf("boot check skipped: %v", err)
		return nil
	case mode == hardware.XenPV && found.GetLacksPvKernel(), mode == hardware.XenPVH && found.GetLacksPvhKernel():
		missing = "kernel that supports this mode"
	case found.GetLacksGrubConfig():
		missing = "/boot/grub/grub.cfg for PV GRUB"
	default:
		return nil
	}
	return resource.Errorf(resource.ReasonUnsuitable,
		"%s cannot boot in Xen mode %s, because it has no %s: use --xen-mode hvm or --kernel, or skip this check with --stopped",
		resource.Object{Kind: "image", Name: s.GetImage()}, record.FormatEnum(mode), missing)
}

func checkBootImages(st *catalog.State, m *catalogv1.Machine) error {
	boot, name := m.GetSpec().GetDirectBoot(), m.GetMeta().GetName()
	switch line := boot.GetCommandLine(); {
	case boot == nil:
		return nil
	case boot.GetKernel() == "":
		return resource.Invalidf("machine %s: an initrd or a kernel command line requires --kernel", name)
	case strings.ContainsFunc(line, func(r rune) bool { return r < ' ' || r > '~' }):
		return resource.Invalidf("machine %s: invalid kernel command line (want printable ASCII characters)", name)
	}
	formats := []image.Format{image.Kernel, image.Initrd}
	for n, source := range record.BootImages(m) {
		i, ok := resource.ByName(&st.Images, source)
		if !ok || i.GetMeta().GetName() != source {
			return resource.NotFound("image", source)
		}
		if i.GetSourceFormat() != string(formats[n]) {
			return resource.Invalidf("machine %s: image %s has the format %s: import the file with --format %s",
				name, source, i.GetSourceFormat(), formats[n])
		}
	}
	return checkImages(st, m, record.BootImages(m)...)
}

// acceptsDevices reports whether the platform of a running machine allows a change of its NICs, or of
// its disks and media. The disk bus may impose further limits.
func acceptsDevices(m *catalogv1.Machine, nics, storage bool) bool {
	model := m.GetSpec().GetModel()
	isHVM := m.GetStatus().GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN && hardware.XenMode(model) == hardware.XenHVM
	if isHVM || record.IsContainer(m) {
		return !nics && !storage
	}
	return !nics || hardware.BoardOf(model.GetArchitecture()).Hotplug
}
