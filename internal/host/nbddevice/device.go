// Package nbddevice exposes an NBD export as a block device through the kernel's NBD client.
//
// It creates, reconfigures and disconnects devices using the nbd kernel module. The preceding
// handshake is in package nbdclient, and reconnecting to a lost server is in container/disk.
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

// Devices manages the NBD devices of one owner. It is safe for concurrent use.
type Devices struct {
	module *module
	owner  string
}

// Open returns a handle for creating devices. The owner argument is an arbitrary tag with which
// Release can later find those devices. Open returns os.ErrNotExist if the nbd module is not
// loaded. Some kernels could load the module on demand, but Open leaves that decision to the
// operator.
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

// Close releases the handle. Existing devices can no longer be reconfigured.
func (o *Devices) Close() error { return o.module.close() }

// Device is a connected NBD device. The kernel disconnects it once it is no longer open or mounted.
// This process keeps it open until Close.
type Device struct {
	devices *Devices
	number  uint32
	held    *os.File
}

const (
	// blockSize is the logical block size in bytes, the same as for machine disks.
	blockSize = 512
	// deadConnTimeout is how long requests wait for a replacement connection, in seconds. It is
	// effectively infinite.
	deadConnTimeout = 1 << 30
)

// Connect creates a block device for an NBD connection. The size is the export's size in bytes, and
// flags are its NBD transmission flags. The kernel takes over the connection, so the caller may use
// conn afterwards only to detect that it has closed.
func (o *Devices) Connect(conn *os.File, size int64, flags uint16) (*Device, error) {
	if err := growSendBuffer(conn); err != nil {
		return nil, err
	}
	replies, err := o.module.execute(cmdConnect, func(a *netlink.AttributeEncoder) {
		a.Uint64(attrSizeBytes, uint64(size))
		a.Uint64(attrBlockSizeBytes, blockSize)
		a.Uint64(attrServerFlags, uint64(flags))
		a.Uint64(attrDeadConnTimeout, deadConnTimeout)
		a.String(attrBackendIdentifier, o.owner)
		addSocket(a, conn)
	})
	if err != nil {
		return nil, fmt.Errorf("create NBD device: %w", err)
	}
	d := &Device{devices: o}
	if d.number, err = parseIndex(replies); err != nil {
		return nil, err
	}
	if err := d.hold(); err != nil {
		return nil, errors.Join(fmt.Errorf("set up %s: %w", d.Path(), err), d.Close())
	}
	return d, nil
}

// hold opens the device, and then sets the flag that makes the kernel disconnect the device on its
// last close. The flag cannot be set earlier, because other processes briefly open each new device
// to probe it. The device would be disconnected when they closed it.
func (d *Device) hold() (err error) {
	if d.held, err = os.Open(d.Path()); err != nil {
		return err
	}
	queue := filepath.Join("/sys/block", filepath.Base(d.Path()), "queue")
	for name, value := range queueSettings {
		if err := os.WriteFile(filepath.Join(queue, name), []byte(value), 0); err != nil {
			return err
		}
	}
	return d.reconfigure(func(a *netlink.AttributeEncoder) { a.Uint64(attrClientFlags, cflagDisconnectOnClose) })
}

// queueSettings are the sysfs settings for a device's request queue.
var queueSettings = map[string]string{
	// After this many milliseconds, the kernel resends requests that were in flight on a dead
	// connection. If the connection is alive, the kernel logs a message and keeps waiting.
	"io_timeout": "5000",
	// See growSendBuffer.
	"max_sectors_kb": "128",
}

// growSendBuffer makes the socket's send buffer large enough for all 128 requests that can be in
// flight. Otherwise the kernel could block on the socket while holding a lock that it needs to
// disconnect the device.
func growSendBuffer(conn *os.File) error {
	const sendBufferBytes = 64 << 20
	if err := unix.SetsockoptInt(int(conn.Fd()), unix.SOL_SOCKET, unix.SO_SNDBUFFORCE, sendBufferBytes); err != nil {
		return fmt.Errorf("set socket send buffer size: %w", err)
	}
	return nil
}

// Path returns the path of the device node.
func (d *Device) Path() string { return path(d.number) }

func path(number uint32) string { return fmt.Sprintf("/dev/nbd%d", number) }

// Reconnect gives the device a replacement connection. The kernel silently ignores the new
// connection until the kernel has noticed that the old one is dead, so the caller must retry.
// Reconnect fails if Release or an operator has disconnected the device.
func (d *Device) Reconnect(conn *os.File) error {
	if err := growSendBuffer(conn); err != nil {
		return err
	}
	return d.reconfigure(func(a *netlink.AttributeEncoder) { addSocket(a, conn) })
}

// Resize sets the device's size in bytes.
func (d *Device) Resize(size int64) error {
	return d.reconfigure(func(a *netlink.AttributeEncoder) { a.Uint64(attrSizeBytes, uint64(size)) })
}

func (d *Device) reconfigure(what func(*netlink.AttributeEncoder)) error {
	_, err := d.devices.module.execute(cmdReconfigure, func(a *netlink.AttributeEncoder) {
		a.Uint32(attrIndex, d.number)
		a.String(attrBackendIdentifier, d.devices.owner) // The kernel rejects a request that lacks the backend identifier.
		what(a)
	})
	if err != nil {
		return fmt.Errorf("reconfigure %s: %w", d.Path(), err)
	}
	return nil
}

// Close disconnects the device. Outstanding writes fail.
func (d *Device) Close() error {
	err := d.devices.module.disconnect(d.number)
	if d.held != nil { // Holding the device open until now has prevented reuse of its device number.
		err = errors.Join(err, d.held.Close())
	}
	return err
}

func (m *module) disconnect(number uint32) error {
	if _, err := m.execute(cmdDisconnect, func(a *netlink.AttributeEncoder) { a.Uint32(attrIndex, number) }); err != nil {
		return fmt.Errorf("disconnect %s: %w", path(number), err)
	}
	return nil
}

// Release disconnects all devices that have the given owner tag. It is used when the owner's
// processes are being killed, because a process that is blocked on such a device could not
// otherwise exit.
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

// owned returns the numbers of the owner's devices in the sysfs block directory dir.
func owned(dir, owner string) (numbers []uint32, err error) {
	files, err := filepath.Glob(filepath.Join(dir, "nbd*", "backend"))
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil || strings.TrimSuffix(string(text), "\n") != owner {
			continue // The device is gone or has another owner.
		}
		var n uint32
		if _, err := fmt.Sscanf(filepath.Base(filepath.Dir(file)), "nbd%d", &n); err != nil {
			return nil, fmt.Errorf("parse NBD device number: %w", err)
		}
		numbers = append(numbers, n)
	}
	return numbers, nil
}
