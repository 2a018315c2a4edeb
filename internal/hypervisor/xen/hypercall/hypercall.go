// Package hypercall makes the few Xen hypercalls for which running xl would be too slow: listing,
// pausing and unpausing domains, and setting dom0's watchdog. Everything else belongs in package xl.
//
// The structures are those of xen/include/public/{domctl,sysctl,sched}.h on x86-64. Xen versions the
// first two interfaces and rejects a caller with another version, so a changed layout cannot be
// misread.
package hypercall

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// privcmdHypercall is IOCTL_PRIVCMD_HYPERCALL from Linux's xen/privcmd.h.
	privcmdHypercall = 0x305000

	schedOp = 29
	sysctl  = 35
	domctl  = 36

	schedWatchdog        = 6
	sysctlDomainInfoList = 6
	domctlPause          = 3
	domctlUnpause        = 4
	domctlDomainInfo     = 5

	// These interface versions cover Xen 4.17 to 4.20.
	sysctlVersion    = 0x15
	minDomctlVersion = 0x15
	maxDomctlVersion = 0x17

	pageBytes = 4096
	// resultOffset is the position in the buffer at which Xen stores a domain's description.
	resultOffset = 1024
)

// Client makes hypercalls from dom0. It is safe for concurrent use.
type Client struct {
	privcmd       *os.File
	domctlVersion uint32

	mu sync.Mutex
	// buffer is a page that the kernel never moves, as Xen requires. It is nil after Close.
	buffer []byte
}

// Open connects to the hypervisor. It requires root.
func Open() (*Client, error) {
	pages, err := os.OpenFile("/dev/xen/hypercall", os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer pages.Close()
	c := &Client{}
	if c.privcmd, err = os.OpenFile("/dev/xen/privcmd", os.O_RDWR, 0); err != nil {
		return nil, err
	}
	if c.buffer, err = unix.Mmap(int(pages.Fd()), 0, pageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
		return nil, errors.Join(fmt.Errorf("map hypercall buffer: %w", err), c.privcmd.Close())
	}
	for c.domctlVersion = minDomctlVersion; c.domctlVersion <= maxDomctlVersion; c.domctlVersion++ {
		if err = c.domctl(domctlDomainInfo, 0); err == nil {
			return c, nil
		}
	}
	return nil, errors.Join(fmt.Errorf("unsupported version of Xen (want 4.17 to 4.20): %w", err), c.Close())
}

// Close releases the client. It does not stop the watchdog.
func (c *Client) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	err := errors.Join(unix.Munmap(c.buffer), c.privcmd.Close())
	c.buffer = nil
	return err
}

// address returns the address of the buffer. The caller holds c.mu.
func (c *Client) address() uint64 { return uint64(uintptr(unsafe.Pointer(unsafe.SliceData(c.buffer)))) }

// call copies request to the buffer and makes a hypercall. The caller holds c.mu.
func (c *Client) call(request any, number uint64, args ...uint64) (uintptr, error) {
	if c.buffer == nil {
		return 0, os.ErrClosed
	}
	clear(c.buffer)
	if _, err := binary.Encode(c.buffer, binary.LittleEndian, request); err != nil {
		return 0, err
	}
	registers := [6]uint64{number}
	copy(registers[1:], args)
	result, _, errno := unix.Syscall(unix.SYS_IOCTL, c.privcmd.Fd(), privcmdHypercall, uintptr(unsafe.Pointer(&registers)))
	if errno != 0 {
		return 0, errno
	}
	return result, nil
}

func (c *Client) domctl(command uint32, id ID) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	_, err := c.call([]uint32{command, c.domctlVersion, uint32(id)}, domctl, c.address())
	return err
}

// Pause stops a domain's vCPUs. Xen counts pauses, so independent callers cannot undo each other's.
func (c *Client) Pause(id ID) error {
	if err := c.domctl(domctlPause, id); err != nil {
		return fmt.Errorf("pause domain %d: %w", id, err)
	}
	return nil
}

// Unpause undoes one Pause.
func (c *Client) Unpause(id ID) error {
	if err := c.domctl(domctlUnpause, id); err != nil {
		return fmt.Errorf("unpause domain %d: %w", id, err)
	}
	return nil
}

// SetWatchdog makes Xen reset the host after the given number of seconds, which must not be zero.
// If timer is 0, it allocates one of dom0's two timers. It returns the timer's number.
func (c *Client) SetWatchdog(timer, seconds uint32) (uint32, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	allocated, err := c.call([]uint32{timer, seconds}, schedOp, schedWatchdog, c.address())
	if err != nil {
		return 0, fmt.Errorf("set the watchdog of dom0: %w", err)
	}
	return cmp.Or(timer, uint32(allocated)), nil
}
