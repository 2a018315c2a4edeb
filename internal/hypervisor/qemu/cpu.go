package qemu

import (
	"fmt"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file configures the vCPUs of x86-64 guests.

// EmulatedCPU is the CPU model of an emulated x86 guest. It lacks five-level page tables, which make emulation
// slower. With ERMS and FSRM, a guest would copy memory with REP MOVSB, which TCG emulates one byte at a time.
const EmulatedCPU = "max,la57=off,erms=off,fsrm=off"

// enlightenments are the Hyper-V enlightenments that allow live migration and work on every supported host kernel.
// See docs/system/i386/hyperv.rst in QEMU.
const enlightenments = "hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-vpindex=on,hv-runtime=on,hv-time=on," +
	"hv-synic=on,hv-stimer=on,hv-reset=on,hv-ipi=on"

// accelArgs returns the arguments for the accelerator and the vCPUs.
func accelArgs(s hypervisor.Spec) []string {
	if s.Acceleration != hypervisor.KVM {
		accel := fmt.Sprintf("tcg,thread=multi,tb-size=%d", hypervisor.TranslationBytes>>20)
		return []string{"-accel", accel, "-cpu", EmulatedCPU}
	}
	cpu := processor(s)
	if s.Model.HyperV {
		cpu += "," + enlightenments
	}
	if s.Model.ToleratePreemption {
		// These features keep a vCPU from waiting for another that the host has preempted.
		cpu += ",kvm-pv-unhalt=on"
		if s.Model.HyperV {
			cpu += ",hv-tlbflush=on"
		}
	}
	return []string{"-accel", "kvm", "-cpu", cpu}
}

// levels lists, for each x86-64 microarchitecture level, the CPU features that the level adds to
// the previous level. Only features that matter to guests are listed. The lists are taken from the
// System V ABI supplement, and extended with features that all CPUs of the same generation have.
var levels = []struct {
	level hypervisor.Processor
	has   []string
}{
	{hypervisor.V1, []string{"x2apic", "tsc-deadline"}}, // KVM provides these on any host
	{hypervisor.V2, []string{"ssse3", "sse4.1", "sse4.2", "popcnt"}},
	{hypervisor.V3, []string{"aes", "pclmulqdq", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "abm", "movbe", "xsave"}},
	{hypervisor.V4, []string{"avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl"}},
}

// processor returns the CPU model and its features under KVM. For a microarchitecture level, features that the
// host lacks are omitted. For a named CPU model, a missing feature prevents the guest from starting.
func processor(s hypervisor.Spec) string {
	switch {
	case hasHostCPU(s) && s.Model.Nested:
		return "host"
	case hasHostCPU(s):
		return "host,-vmx,-svm"
	}
	var features []string
	for _, l := range levels {
		if features = append(features, l.has...); l.level == s.Processor {
			return "qemu64,-svm,+" + strings.Join(append(features, s.CPUFeatures...), ",+")
		}
	}
	return escape(string(s.Processor)) + ",enforce,-vmx,-svm"
}

func hasHostCPU(s hypervisor.Spec) bool {
	return s.Processor == hypervisor.HostProcessor || s.Processor == "host"
}

// checkCPUFeatures rejects a feature that is not optional. The list can come from another server, and QEMU would
// accept any CPU property in it.
func checkCPUFeatures(s hypervisor.Spec) error {
	if hasHostCPU(s) {
		return nil // QEMU does not get the list.
	}
	known := record.OptionalCPUFeatures(record.MaxCPULevel)
	for _, feature := range s.CPUFeatures {
		if !slices.Contains(known, feature) {
			return fmt.Errorf("invalid CPU feature %.64q", feature)
		}
	}
	return nil
}
