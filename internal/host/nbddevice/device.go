// Package nbddevice has this host's kernel be a client of an NBD server, as a block device.
//
// What lives here: having the kernel's module nbd make, change and end devices. What must not: the
// handshake with a server, which comes first (nbdclient/), and finding the server again when it
// has gone (container/disk).
package nbddevice

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Devices are those of an owner. Safe for concurrent use.
type Devices struct {
	module *module
	owner  string
}

// Open is for who makes devices; owner is any name, for Release. os.ErrNotExist: the module is not
// loaded. Some kernels would load it when they are asked; whether it is used is the operator's choice.
func Open(owner string) (*Devices, error) {
	if _, err := os.Stat("/sys/module/nbd"); err != nil {
		return nil, err
	}
	m, err := openModule()
	if err != nil {
		return nil, err
	}
	return &Devices{m, owner}, nil
}

// Close makes no more devices. Those that there are can't be changed any more.
func (o *Devices) Close() error { return o.module.close() }

// Device is one that is connected. The kernel disconnects it when nobody has it open or mounted
// any more; until Close this process has.
type Device struct {
	devices *Devices
	number  uint32
	held    *os.File
}

const (
	// blockSize is the least that is read or written, in bytes: machines' disks have it, too.
	blockSize = 512
	// forEver is how long requests wait for another connection, in seconds.
	forEver = 1 << 30
)

// Connect makes a device of a connection to a server that has so many bytes and these flags. The
// caller's copy of the connection is only to see when it ends.
func (o *Devices) Connect(conn *os.File, size int64, flags uint16) (*Device, error) {
	if err := neverFull(conn); err != nil {
		return nil, err
	}
	answers, err := o.module.tell(cmdConnect, func(a *netlink.AttributeEncoder) {
		a.Uint64(attrSizeBytes, uint64(size))
		a.Uint64(attrBlockSizeBytes, blockSize)
		a.Uint64(attrServerFlags, uint64(flags))
		a.Uint64(attrDeadConnTimeout, forEver)
		a.String(attrBackendIdentifier, o.owner)
		addSocket(a, conn)
	})
	if err != nil {
		return nil, fmt.Errorf("making an NBD device: %w", err)
	}
	d := &Device{devices: o}
	if d.number, err = indexIn(answers); err != nil {
		return nil, err
	}
	if err := d.hold(); err != nil {
		return nil, errors.Join(fmt.Errorf("setting up %s: %w", d.Path(), err), d.Close())
	}
	return d, nil
}

// hold opens the device, and has it end with who has it open: not before, as others look into each
// new device for a moment.
func (d *Device) hold() (err error) {
	if d.held, err = os.Open(d.Path()); err != nil {
		return err
	}
	queue := filepath.Join("/sys/block", filepath.Base(d.Path()), "queue")
	for name, value := range settings {
		if err := os.WriteFile(filepath.Join(queue, name), []byte(value), 0); err != nil {
			return err
		}
	}
	return d.change(func(a *netlink.AttributeEncoder) { a.Uint64(attrClientFlags, cflagDisconnectOnClose) })
}

// settings are those of a device's queue.
var settings = map[string]string{
	// What was under way on a connection that has ended is asked for again when it is so many
	// milliseconds old. On one that lives it goes on waiting, and the kernel's log says so.
	"io_timeout": "5000",
	// See neverFull.
	"max_sectors_kb": "128",
}

// neverFull gives a connection room for all that can be under way, 128 requests. Else the kernel
// would wait for it with a lock that it needs to disconnect the device.
func neverFull(conn *os.File) error {
	const room = 64 << 20
	if err := unix.SetsockoptInt(int(conn.Fd()), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, room); err != nil {
		return fmt.Errorf("making room in a connection: %w", err)
	}
	return nil
}

// Path is where it is.
func (d *Device) Path() string { return path(d.number) }

func path(number uint32) string { return fmt.Sprintf("/dev/nbd%d", number) }

// Reconnect gives it another connection. The kernel takes none until it has seen that the last one
// has ended, and does not say so: the caller has to repeat it. It is an error if the device is not
// connected any more, by Release or an operator.
func (d *Device) Reconnect(conn *os.File) error {
	if err := neverFull(conn); err != nil {
		return err
	}
	return d.change(func(a *netlink.AttributeEncoder) { addSocket(a, conn) })
}

// Resize makes it so large, in bytes.
func (d *Device) Resize(size int64) error {
	return d.change(func(a *netlink.AttributeEncoder) { a.Uint64(attrSizeBytes, uint64(size)) })
}

func (d *Device) change(what func(*netlink.AttributeEncoder)) error {
	_, err := d.devices.module.tell(cmdReconfigure, func(a *netlink.AttributeEncoder) {
		a.Uint32(attrIndex, d.number)
		a.String(attrBackendIdentifier, d.devices.owner) // else it is refused
		what(a)
	})
	if err != nil {
		return fmt.Errorf("changing %s: %w", d.Path(), err)
	}
	return nil
}

// Close disconnects it: what was not written yet fails.
func (d *Device) Close() error {
	err := d.devices.module.disconnect(d.number)
	if d.held != nil { // until now no other could get its number
		err = errors.Join(err, d.held.Close())
	}
	return err
}

func (m *module) disconnect(number uint32) error {
	if _, err := m.tell(cmdDisconnect, func(a *netlink.AttributeEncoder) { a.Uint32(attrIndex, number) }); err != nil {
		return fmt.Errorf("disconnecting %s: %w", path(number), err)
	}
	return nil
}

// Release disconnects all devices of an owner that is being killed: processes that wait for them
// could not end.
func Release(owner string) error {
	numbers, err := owned("/sys/block", owner)
	if err != nil || len(numbers) == 0 {
		return err
	}
	m, err := openModule()
	if err != nil {
		return err
	}
	for _, n := range numbers {
		err = errors.Join(err, m.disconnect(n))
	}
	return errors.Join(err, m.close())
}

// owned are the numbers of an owner's devices, as the directory of block devices lists them.
func owned(dir, owner string) (numbers []uint32, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "nbd*", "backend"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil || strings.TrimSuffix(string(text), "\n") != owner {
			continue // it is gone, or somebody else's
		}
		var n uint32
		if _, err := fmt.Sscanf(filepath.Base(filepath.Dir(file)), "nbd%d", &n); err != nil {
			return nil, fmt.Errorf("reading the number of an NBD device: %w", err)
		}
		numbers = append(numbers, n)
	}
	return numbers, nil
}
