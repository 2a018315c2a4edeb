// Package ingress runs eBPF programs on the frames that a device receives, before any bridge or nftables hook sees them.
//
// It holds only the checks that nftables cannot make. All other rules belong in package filter.
package ingress

import (
	"errors"
	"fmt"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Stage identifies one of a device's programs. The programs run in ascending order.
type Stage uint16

const (
	stageGuard Stage = iota + 1
	// StageHold delays the frames of a fault-tolerant machine. It follows the guard, because it may segment them.
	StageHold
)

// These are the results of a program (TC_ACT_UNSPEC and TC_ACT_SHOT in tc-bpf(8)).
const (
	// Continue passes the frame to the next stage.
	Continue = -1
	drop     = 2
)

func attributes(link netlink.Link, stage Stage) netlink.FilterAttrs {
	return netlink.FilterAttrs{
		LinkIndex: link.Attrs().Index, Parent: netlink.HANDLE_MIN_INGRESS, Handle: 1, Priority: uint16(stage), Protocol: unix.ETH_P_ALL,
	}
}

func load(code asm.Instructions) (*ebpf.Program, error) {
	// The kernel offers bpf_probe_read_kernel only to programs whose licence is compatible with the GPL.
	spec := &ebpf.ProgramSpec{Name: "argon_ingress", Type: ebpf.SchedCLS, Instructions: code, License: "Dual MIT/GPL"}
	program, err := ebpf.NewProgram(spec)
	if err != nil {
		return nil, fmt.Errorf("load a tc filter: %w", err)
	}
	return program, nil
}

// Attach replaces the program of a stage. It uses a tc filter, because a tcx link would end with this process.
func Attach(link netlink.Link, stage Stage, code asm.Instructions) error {
	program, err := load(code)
	if err != nil {
		return err
	}
	defer program.Close()
	clsact := netlink.QdiscAttrs{LinkIndex: link.Attrs().Index, Handle: netlink.MakeHandle(0xffff, 0), Parent: netlink.HANDLE_CLSACT}
	if err := netlink.QdiscReplace(&netlink.Clsact{QdiscAttrs: clsact}); err != nil {
		return fmt.Errorf("add a clsact qdisc: %w", err)
	}
	filter := &netlink.BpfFilter{FilterAttrs: attributes(link, stage), Fd: program.FD(), DirectAction: true}
	if err := netlink.FilterReplace(filter); err != nil {
		return fmt.Errorf("add a tc filter: %w", err)
	}
	return nil
}

// Detach removes the program of a stage, if there is one.
func Detach(link netlink.Link, stage Stage) error {
	err := netlink.FilterDel(&netlink.GenericFilter{FilterAttrs: attributes(link, stage), FilterType: "bpf"})
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EINVAL) { // EINVAL: the device has no qdisc
		return fmt.Errorf("remove a tc filter: %w", err)
	}
	return nil
}
