package record

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file chooses the CPU features exposed to KVM guests so that the guests can be live-migrated.
// A guest detects CPU features only once, so it crashes if it moves to a host that lacks some of
// them.

const (
	cpuLevelHost = argonv1.CpuLevel_CPU_LEVEL_HOST
	minCPULevel  = argonv1.CpuLevel_CPU_LEVEL_V1
	// MaxCPULevel is the highest x86-64 microarchitecture level.
	MaxCPULevel = argonv1.CpuLevel_CPU_LEVEL_V4
)

// ProcessorModels returns the named CPU models that guests can use, each with its CPU feature
// level. Unlike a feature level alone, a model tells the guest which CPU vulnerability mitigations
// it does not need. A model works only on CPUs from the same vendor and of the same or a later
// generation.
func ProcessorModels() map[string]argonv1.CpuLevel {
	const v2, v3, v4 = argonv1.CpuLevel_CPU_LEVEL_V2, argonv1.CpuLevel_CPU_LEVEL_V3, argonv1.CpuLevel_CPU_LEVEL_V4
	return map[string]argonv1.CpuLevel{
		"Westmere-IBRS": v2, "IvyBridge-IBRS": v2, "Haswell-noTSX-IBRS": v3, "Broadwell-noTSX-IBRS": v3,
		"Skylake-Server-noTSX-IBRS": v4, "Cascadelake-Server-noTSX": v4, "Icelake-Server-noTSX": v4,
		"EPYC-IBPB": v3, "EPYC-Rome": v3, "EPYC-Milan": v3,
	}
}

// NestedCPUType is the CPU type of machines that can run their own hypervisor.
const NestedCPUType = "host-nested"

// WantsNesting reports whether a machine asks to run its own hypervisor.
func WantsNesting(m *argonv1.Model) bool { return m.GetCpuType() == NestedCPUType }

// CPUTypes returns the valid values of Model.cpu_type.
func CPUTypes() []string {
	return append([]string{"v1", "v2", "v3", "v4", "host", NestedCPUType}, slices.Sorted(maps.Keys(ProcessorModels()))...)
}

// CPUSettings returns the settings that select a machine's vCPUs: its own CPU type, or else the cluster's.
func CPUSettings(m *argonv1.Model, cluster *argonv1.Settings) *argonv1.Settings {
	switch level, isLevel := ParseEnum[argonv1.CpuLevel](m.GetCpuType()); {
	case m.GetCpuType() == "":
		return cluster
	case WantsNesting(m):
		return &argonv1.Settings{CpuLevel: cpuLevelHost}
	case isLevel:
		return &argonv1.Settings{CpuLevel: level}
	}
	return &argonv1.Settings{CpuModel: m.GetCpuType()}
}

// These are the optional CPU features, by QEMU's names. The lists omit the features that prevent live migration.
const (
	// protectionFeatures harden the guest's kernel.
	protectionFeatures = "smep smap umip rdrand rdseed pcid invpcid"
	// speculationFeatures let the guest mitigate speculative execution attacks, or show that the CPU is immune.
	speculationFeatures = `spec-ctrl stibp ssbd md-clear flush-l1d bhi-ctrl arch-capabilities rdctl-no ibrs-all
		skip-l1dfl-vmentry ssb-no mds-no pschange-mc-no taa-no sbdr-ssdp-no fbsdp-no psdp-no fb-clear pbrsb-no gds-no
		rfds-no rfds-clear bhi-no ibpb ibrs amd-stibp amd-ssbd virt-ssbd amd-no-ssb auto-ibrs stibp-always-on sbpb
		ibpb-brtype srso-no lfence-always-serializing null-sel-clr-base`
	// speedFeatures work at every level.
	speedFeatures = "aes pclmulqdq fsgsbase erms fsrm pdpe1gb rdtscp rdpid adx sha-ni clflushopt clwb 3dnowprefetch arat"
	// xsaveFeatures depend on XSAVE or AVX, and so on level v3.
	xsaveFeatures = "xsaveopt xsavec xgetbv1 pku gfni vaes vpclmulqdq"
	// essentialFeatures are the defenses that every CPU since 2017 has with current microcode. A confined server, which
	// may lie about its CPU, cannot remove them from the guests of other servers.
	essentialFeatures = "smep smap rdrand spec-ctrl stibp ssbd md-clear ibpb amd-ssbd virt-ssbd"
	// newerDefenses exist only on some CPUs. A confined server cannot remove them either.
	newerDefenses = "umip flush-l1d bhi-ctrl arch-capabilities ibrs-all fb-clear rfds-clear ibrs amd-stibp auto-ibrs ibpb-brtype"
	// nestingFeatures are only reported. Guests get them through NestedCPUType.
	nestingFeatures = "vmx svm"
	// nestingAssists are the parts of VMX and SVM that depend on a server's kernel, firmware or module parameters, and so
	// can differ between processors of the same name.
	nestingAssists = `vmx-ept vmx-eptad vmx-vpid vmx-unrestricted-guest vmx-flexpriority vmx-apicv-xapic vmx-apicv-x2apic
		vmx-apicv-register vmx-apicv-vid vmx-posted-intr vmx-shadow-vmcs vmx-pml vmx-preemption-timer vmx-tsc-scaling
		vmx-vmfunc npt nrip-save lbrv tsc-scale pause-filter pfthreshold flushbyasid v-vmsave-vmload vgif vnmi`
)

// OptionalCPUFeatures returns the features that a guest of a CPU level gets if all servers have them.
func OptionalCPUFeatures(level argonv1.CpuLevel) []string {
	lists := []string{protectionFeatures, speculationFeatures, speedFeatures}
	if level >= argonv1.CpuLevel_CPU_LEVEL_V3 {
		lists = append(lists, xsaveFeatures)
	}
	return strings.Fields(strings.Join(lists, " "))
}

// ReportedCPUFeatures returns the features that QemuSupport.cpu_features may list.
func ReportedCPUFeatures() []string {
	return append(OptionalCPUFeatures(MaxCPULevel), strings.Fields(nestingFeatures+" "+nestingAssists)...)
}

// SupportsNesting reports whether a server's KVM guests can run their own hypervisor.
func SupportsNesting(s *argonv1.Server) bool {
	return len(common(strings.Fields(nestingFeatures), s.GetQemu().GetCpuFeatures())) > 0
}

// ConfiguredCPULevel returns the CPU feature level that the settings specify for guests, directly
// or through a CPU model. It returns the enum's unspecified value if they specify neither.
func ConfiguredCPULevel(s *argonv1.Settings) argonv1.CpuLevel {
	if model := s.GetCpuModel(); model != "" {
		return cmp.Or(ProcessorModels()[model], s.GetCpuLevel())
	}
	return s.GetCpuLevel()
}

// ProcessorBelow reports whether a server's CPU feature level for KVM guests is known to be lower
// than the given level.
func ProcessorBelow(s *argonv1.Server, level argonv1.CpuLevel) bool {
	return s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && s.GetCpuLevel() >= minCPULevel && s.GetCpuLevel() < level
}

// EffectiveCPULevel returns the CPU level for guests that are started now: the configured level, or
// else the highest level common to all servers that run KVM guests.
func EffectiveCPULevel(s *argonv1.Settings, servers iter.Seq[*argonv1.Server]) argonv1.CpuLevel {
	if p := ConfiguredCPULevel(s); p != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED {
		return p
	}
	all := MaxCPULevel
	for s := range servers {
		if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_KVM && HasRole(s, RoleCompute) && ServerArchitecture(s) == X86 {
			all = min(all, max(s.GetCpuLevel(), minCPULevel)) // an unknown level counts as the lowest
		}
	}
	return all
}

// SetProcessor sets the CPU fields of h for a guest that starts on the given server.
func SetProcessor(h *argonv1.Hardware, p argonv1.CpuLevel, on *argonv1.Server) {
	if h.CpuLevel = p; p == cpuLevelHost {
		h.CpuName = on.GetCpuName()
	}
}

// SetKVMProcessor sets the CPU fields of h for an x86-64 KVM guest that starts on the given server. A guest with a
// CPU level also gets the optional features that all servers of that level share.
func SetKVMProcessor(
	h *argonv1.Hardware, m *argonv1.Model, cluster *argonv1.Settings, on *argonv1.Server, servers iter.Seq[*argonv1.Server],
) {
	s := CPUSettings(m, cluster)
	SetProcessor(h, EffectiveCPULevel(s, servers), on)
	h.CpuModel, h.CpuVendor = s.GetCpuModel(), on.GetQemu().GetCpuVendor()
	if h.GetCpuModel() != "" {
		return
	}
	h.CpuFeatures = common(candidateFeatures(m, h.GetCpuLevel()), on.GetQemu().GetCpuFeatures())
	if WantsNesting(m) || h.GetCpuLevel() == cpuLevelHost {
		return
	}
	for other := range servers {
		if other.GetQemu().GetCpuVendor() == h.GetCpuVendor() { // The guest cannot migrate to the others.
			h.CpuFeatures = without(h.GetCpuFeatures(), withheld(h.GetCpuFeatures(), other, h.GetCpuLevel()))
		}
	}
}

// candidateFeatures returns the features that are recorded for a guest if its server has them.
func candidateFeatures(m *argonv1.Model, level argonv1.CpuLevel) []string {
	switch {
	case WantsNesting(m):
		return ReportedCPUFeatures()
	case level == cpuLevelHost: // Processors with the same name can differ in their microcode.
		return OptionalCPUFeatures(MaxCPULevel)
	}
	return OptionalCPUFeatures(level)
}

// withheld returns the features that a guest with a CPU level must do without, so that it can migrate to server s.
// A confined server cannot withhold a defense.
func withheld(features []string, s *argonv1.Server, level argonv1.CpuLevel) []string {
	if !HasRole(s, RoleCompute) || ProcessorBelow(s, level) {
		return nil
	}
	lacking := without(features, s.GetQemu().GetCpuFeatures())
	if Confined(s) {
		return without(lacking, strings.Fields(essentialFeatures+" "+newerDefenses))
	}
	return lacking
}

// MissingDefenses returns the essential CPU features that guests with the cluster's CPU type lack, by the KVM server
// that is the cause. It omits the features that no server of the same vendor has.
func MissingDefenses(cluster *argonv1.Settings, servers []*argonv1.Server) map[*argonv1.Server][]string {
	level := ConfiguredCPULevel(cluster)
	if cluster.GetCpuModel() != "" || level == cpuLevelHost {
		return nil
	}
	essential, offered := strings.Fields(essentialFeatures), map[string][]string{} // by vendor
	for _, s := range servers {
		vendor := s.GetQemu().GetCpuVendor()
		offered[vendor] = common(essential, slices.Concat(offered[vendor], s.GetQemu().GetCpuFeatures()))
	}
	missing := map[*argonv1.Server][]string{}
	for _, s := range servers {
		if list := withheld(offered[s.GetQemu().GetCpuVendor()], s, level); len(list) > 0 {
			missing[s] = list
		}
	}
	return missing
}

// common returns the elements of list that are also in other.
func common(list, other []string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return !slices.Contains(other, s) })
}

// ErrCPUPassthrough means that a guest can only migrate to a server with the same CPU model.
var ErrCPUPassthrough = errors.New("guest uses host CPU passthrough")

// ProcessorFits returns an error if a running KVM guest is known to be incompatible with a server's
// CPU.
func ProcessorFits(h *argonv1.Hardware, s *argonv1.Server) error {
	missing, vendor := without(h.GetCpuFeatures(), s.GetQemu().GetCpuFeatures()), s.GetQemu().GetCpuVendor()
	switch p := h.GetCpuLevel(); {
	case h.GetCpuVendor() != "" && vendor != "" && vendor != h.GetCpuVendor():
		return fmt.Errorf("guest was started on CPUs from %s, but those of the target server are from %s: "+
			"stop the machine first", h.GetCpuVendor(), vendor)
	case p == cpuLevelHost && h.GetCpuName() != s.GetCpuName():
		return fmt.Errorf("%w of %s, but the target server has %s: stop the machine first",
			ErrCPUPassthrough, h.GetCpuName(), s.GetCpuName())
	case p > cpuLevelHost && s.GetCpuLevel() != argonv1.CpuLevel_CPU_LEVEL_UNSPECIFIED && s.GetCpuLevel() < p:
		return fmt.Errorf("guest was started with CPU level %s, but the target server has only %s: stop the machine first",
			FormatEnum(p), FormatEnum(s.GetCpuLevel()))
	case len(missing) > 0:
		return fmt.Errorf("guest was started with the CPU features %s, which the target server lacks: "+
			"stop the machine first", strings.Join(missing, ", "))
	}
	return nil
}
