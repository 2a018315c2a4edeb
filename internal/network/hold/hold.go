// Package hold delays the packets that a fault-tolerant machine sends, until its standby has the state that produced them.
//
// A tc filter on each of the machine's TAP devices redirects its frames to a second TAP device, from which this process reads
// them. A frame that is written back enters the machine's device again, with a mark that lets it pass. Fencing and firewalls
// therefore apply when a frame is released. The filter outlives this process, and then drops all frames.
//
// Package faulttolerance decides when to release frames.
package hold

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/cilium/ebpf/asm"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/ingress"
	"github.com/argon-cluster/argon/internal/network/layout"
)

const (
	// maxFrames limits the frames of a machine that wait for the next Mark. The kernel drops further ones, like a full link.
	maxFrames = 2048
	// maxMarkedBytes limits the frames that one Mark takes over from the kernel. It drops the others.
	maxMarkedBytes = 16 << 20
	// maxFrameBytes has space for a frame and its virtio header.
	maxFrameBytes = ingress.MaxFrameBytes + 16
	// releasedMark is the packet mark of a released frame. markOffset is the position of that field in struct __sk_buff.
	releasedMark, markOffset = 0x61726768, 8
)

// Queue holds the packets of one machine.
type Queue struct {
	// taps are the descriptors of the devices that hold the frames.
	taps   []int
	buffer []byte
}

// Start holds the frames from the given devices. The caller must close the Queue, and call End even after an error.
func Start(devices []string) (*Queue, error) {
	q := &Queue{buffer: make([]byte, maxFrameBytes)}
	for _, name := range devices {
		if err := q.add(name, maxFrames/len(devices)); err != nil {
			return nil, errors.Join(fmt.Errorf("hold the packets from device %s: %w", name, err), q.Close())
		}
	}
	return q, nil
}

func (q *Queue) add(name string, frames int) error {
	guest, err := netlink.LinkByName(name)
	if err != nil {
		return err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("open /dev/net/tun: %w", err)
	}
	q.taps = append(q.taps, fd)
	holder, err := createTap(fd, frames)
	if err != nil {
		return err
	}
	release := asm.Instructions{asm.Mov.Imm(asm.R2, releasedMark), asm.StoreMem(asm.R1, markOffset, asm.R2, asm.Word)}
	if err := ingress.Attach(holder, ingress.StageHold, append(release, redirect(guest, unix.BPF_F_INGRESS)...)); err != nil {
		return err
	}
	passReleased := asm.Instructions{
		asm.LoadMem(asm.R2, asm.R1, markOffset, asm.Word),
		asm.JNE.Imm(asm.R2, releasedMark, "redirect"),
		asm.Mov.Imm(asm.R2, 0),
		asm.StoreMem(asm.R1, markOffset, asm.R2, asm.Word),
		asm.Mov.Imm(asm.R0, ingress.Continue),
		asm.Return(),
	}
	return ingress.Attach(guest, ingress.StageHold, append(passReleased, redirect(holder, 0)...))
}

// createTap creates a device that lasts until fd is closed, and on which the host sends nothing.
func createTap(fd, frames int) (netlink.Link, error) {
	request, _ := unix.NewIfreq(layout.Prefix + "h%d")
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, fmt.Errorf("create a TAP device: %w", err)
	}
	link, err := netlink.LinkByName(request.Name())
	if err != nil {
		return nil, err
	}
	if err = os.WriteFile("/proc/sys/net/ipv6/conf/"+request.Name()+"/disable_ipv6", []byte("1"), 0); errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	const offloads = unix.TUN_F_CSUM | unix.TUN_F_TSO4 | unix.TUN_F_TSO6 | unix.TUN_F_TSO_ECN
	return link, errors.Join(err,
		unix.IoctlSetInt(fd, unix.TUNSETOFFLOAD, offloads), netlink.LinkSetTxQLen(link, frames), netlink.LinkSetUp(link))
}

// redirect returns the end of a program, which sends the frame to another device.
func redirect(to netlink.Link, flags int32) asm.Instructions {
	return asm.Instructions{
		asm.Mov.Imm(asm.R1, int32(to.Attrs().Index)).WithSymbol("redirect"),
		asm.Mov.Imm(asm.R2, flags),
		asm.FnRedirect.Call(),
		asm.Return(),
	}
}

// End lets the frames from the given devices pass again. It skips devices that are not held, or do not exist.
func End(devices []string) error {
	for _, name := range devices {
		link, err := netlink.LinkByName(name)
		if err == nil {
			err = ingress.Detach(link, ingress.StageHold)
		}
		if err != nil && !errors.As(err, new(netlink.LinkNotFoundError)) {
			return fmt.Errorf("stop holding the packets from device %s: %w", name, err)
		}
	}
	return nil
}

// Mark returns a function that releases the frames that have arrived since the last Mark. That function may run concurrently
// with Mark, but not with Close. A frame that cannot be read or released is lost, as on any link.
func (q *Queue) Mark() (release func()) {
	frames := make([][][]byte, len(q.taps))
	for i, fd := range q.taps {
		left := maxMarkedBytes / len(q.taps)
		for range maxFrames / len(q.taps) {
			n, err := unix.Read(fd, q.buffer)
			if err != nil {
				break
			}
			if left -= n; left >= 0 {
				frames[i] = append(frames[i], slices.Clone(q.buffer[:min(n, maxFrameBytes)]))
			}
		}
	}
	return func() {
		for i, fd := range q.taps {
			for _, frame := range frames[i] {
				_, _ = unix.Write(fd, frame)
			}
		}
	}
}

// Close drops the held frames, and all further ones until End.
func (q *Queue) Close() (err error) {
	for _, fd := range q.taps {
		err = errors.Join(err, unix.Close(fd))
	}
	q.taps = nil
	return err
}
