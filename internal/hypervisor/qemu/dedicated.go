package qemu

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// This file gives a guest its pinned CPUs, huge pages and host devices.

const (
	// These slots are free on Q35, whose NICs share one slot. The 440FX has no free slot, and uses
	// spare functions of the southbridge instead.
	slotHostPCI, slotHostUSB = slotNetwork + 1, slotNetwork + 2
	pcHostPCI, pcHostUSB     = "0x1.4", "0x1.2"

	// memlockMargin covers the video memory and the ROMs, which VFIO pins along with the guest's
	// memory. libvirt uses the same margin.
	memlockMargin = 1 << 30
)

// hugePageArgs backs the guest's memory with huge pages. A memfd needs no hugetlbfs mount, and
// preallocation makes a shortage fail the start instead of crashing the guest later. The backend has
// the ID of the default one, so that saved memory is compatible.
func hugePageArgs(s hypervisor.Spec) []string {
	if s.HugePageBytes == 0 {
		return nil
	}
	return []string{
		"-object", fmt.Sprintf("memory-backend-memfd,id=pc.ram,size=%d,hugetlb=on,hugetlbsize=%d,prealloc=on",
			s.MemoryBytes, s.HugePageBytes),
		"-machine", "memory-backend=pc.ram",
	}
}

// hostDeviceArgs returns the arguments for the passed-through devices and their buses.
func hostDeviceArgs(s hypervisor.Spec) (args []string) {
	var devices []string
	q35, pci, usb := s.Model.Chipset == hypervisor.Q35, 0, 0
	for _, d := range s.HostDevices {
		if d.USBNode != "" {
			devices = append(devices, hostUSB(d.USBNode, usb, q35)...)
			usb++
		} else {
			devices = append(devices, hostPCI(d.PCIFunctions, pci, q35)...)
			pci++
		}
	}
	for _, d := range devices {
		args = append(args, "-device", d)
	}
	return args
}

// hostPCI returns the QEMU devices for a guest's nth PCI device.
func hostPCI(functions []string, n int, q35 bool) (devices []string) {
	bus, slot := "hostpci", n+1
	switch {
	case q35:
		bus, slot = fmt.Sprintf("hostpci%d", n), 0
		devices = append(devices, fmt.Sprintf("pcie-root-port,id=%s,chassis=%d,multifunction=on,%s.%d",
			bus, hypervisor.MaxNetworks+1+n, addr(slotHostPCI), n))
	case n == 0:
		devices = append(devices, "pci-bridge,id=hostpci,chassis_nr=1,shpc=off,multifunction=on,addr="+pcHostPCI)
	}
	for i, host := range functions {
		devices = append(devices, fmt.Sprintf("vfio-pci,host=%s,bus=%s,multifunction=on,%s.%d", escape(host), bus, addr(slot), i))
	}
	return devices
}

// hostUSB returns the QEMU devices for a guest's nth USB device.
func hostUSB(node string, n int, q35 bool) (devices []string) {
	if n == 0 {
		at := property{"addr", pcHostUSB}
		if q35 {
			at = addr(slotHostUSB)
		}
		devices = append(devices, fmt.Sprintf("qemu-xhci,id=hostusb,p2=%d,p3=%[1]d,%s", hypervisor.MaxHostDevices, at))
	}
	return append(devices, fmt.Sprintf("usb-host,bus=hostusb.0,port=%d,hostdevice=%s", n+1, escape(node)))
}

func usesVFIO(s hypervisor.Spec) bool {
	return slices.ContainsFunc(s.HostDevices, func(d hypervisor.HostDevice) bool { return len(d.PCIFunctions) > 0 })
}

// monitorWait returns the "wait" option of the monitor's socket. If it is on, QEMU creates no memory
// or device until the daemon connects, which it does after prepareProcess.
func monitorWait(s hypervisor.Spec) string {
	if usesVFIO(s) || len(s.CPUSet) > 0 {
		return "on"
	}
	return "off"
}

// startTimeout allows an extra second for each GiB of memory that is allocated before the start.
func startTimeout(s hypervisor.Spec) time.Duration {
	if !usesVFIO(s) && s.HugePageBytes == 0 {
		return hypervisor.StartTimeout
	}
	return hypervisor.StartTimeout + time.Duration(s.MemoryBytes>>30)*time.Second
}

// prepareProcess applies the settings that the sandboxed QEMU may not change itself. Pinning the
// process this early makes the kernel allocate its memory on the NUMA nodes of its CPUs.
func prepareProcess(pid int, s hypervisor.Spec) error {
	// The server's protection from the OOM killer is inherited. An unprivileged server may be unable to lower a
	// positive adjustment, which does no harm.
	err := os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("0"), 0)
	if err != nil && !errors.Is(err, os.ErrPermission) {
		return fmt.Errorf("reset QEMU's OOM score adjustment: %w", err)
	}
	if usesVFIO(s) {
		limit := uint64(s.MemoryBytes + memlockMargin)
		if err := unix.Prlimit(pid, unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: limit, Max: limit}, nil); err != nil {
			return fmt.Errorf("raise QEMU's memlock limit: %w", err)
		}
	}
	if len(s.CPUSet) == 0 {
		return nil
	}
	return pinThreads(pid, s.CPUSet, nil)
}

// pinVCPUs gives each vCPU its own CPU of the set, if the set is large enough.
func (g *guest) pinVCPUs(ctx context.Context, cpus []int) error {
	if len(cpus) == 0 {
		return nil
	}
	var vcpus []struct {
		Thread int `json:"thread-id"`
	}
	if err := g.monitor.execute(ctx, "query-cpus-fast", &vcpus); err != nil {
		return err
	}
	own := map[int]int{}
	if len(vcpus) <= len(cpus) {
		for i, v := range vcpus {
			own[v.Thread] = cpus[i]
		}
	}
	return pinThreads(g.monitor.pid, cpus, own)
}

// pinThreads restricts the threads of a process to a set of CPUs. A thread whose ID is in own gets
// only that CPU.
func pinThreads(pid int, cpus []int, own map[int]int) error {
	threads, err := procfs.AllThreads(pid)
	if err != nil {
		return fmt.Errorf("list QEMU's threads: %w", err)
	}
	for _, thread := range threads {
		var set unix.CPUSet
		for _, cpu := range cpus {
			if only, ok := own[thread.PID]; !ok || only == cpu {
				set.Set(cpu)
			}
		}
		if err := unix.SchedSetaffinity(thread.PID, &set); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("pin QEMU to CPUs %v: %w", cpus, err)
		}
	}
	return nil
}
