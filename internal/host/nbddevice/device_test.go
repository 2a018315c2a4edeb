package nbddevice

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/genetlink/genltest"
	"github.com/mdlayher/netlink"
	"github.com/mdlayher/netlink/nlenc"
	"golang.org/x/sys/unix"
)

// absentIndex is an NBD device number that does not exist on any host.
const absentIndex = 999_999

// request is a netlink command sent to the kernel. The tests use the literal numbers from
// linux/nbd-netlink.h.
type request struct {
	command    uint8
	attributes map[uint16][]byte
}

// simulatedKernel returns a Devices backed by a fake kernel, and a list that collects the requests
// sent to that kernel. The fake kernel fails each request with errno. If errno is 0, it instead
// replies with the index of a new device.
func simulatedKernel(t *testing.T, errno unix.Errno) (*Devices, *[]request) {
	var requests []request
	conn := genltest.Dial(func(m genetlink.Message, _ netlink.Message) ([]genetlink.Message, error) {
		attributes, err := netlink.UnmarshalAttributes(m.Data)
		if err != nil {
			return nil, err
		}
		r := request{m.Header.Command, map[uint16][]byte{}}
		for _, a := range attributes {
			r.attributes[a.Type&^netlink.Nested] = a.Data
		}
		if requests = append(requests, r); errno != 0 {
			return nil, genltest.Error(int(errno))
		}
		return []genetlink.Message{{Data: attribute(t, 1, nlenc.Uint32Bytes(absentIndex))}}, nil
	})
	devices := &Devices{&module{conn, 42}, "owner"}
	t.Cleanup(func() { _ = devices.Close() })
	return devices, &requests
}

func attribute(t *testing.T, kind uint16, data []byte) []byte {
	b, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: kind, Data: data}})
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// socket returns a new socket and the encoded netlink socket list that refers to it.
func socket(t *testing.T) (*os.File, []byte) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	conn := os.NewFile(uintptr(fd), "socket")
	t.Cleanup(func() { _ = conn.Close() })
	return conn, attribute(t, 1|netlink.Nested, attribute(t, 1, nlenc.Uint32Bytes(uint32(fd))))
}

// A device that cannot be opened must not stay connected.
func TestConnectDisconnectsAfterFailure(t *testing.T) {
	devices, requests := simulatedKernel(t, 0)
	conn, sockets := socket(t)
	if _, err := devices.Connect(conn, 5<<40, 0x105); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v", err)
	}
	want := []request{
		{1, map[uint16][]byte{
			2: nlenc.Uint64Bytes(5 << 40), 3: nlenc.Uint64Bytes(512), 5: nlenc.Uint64Bytes(0x105),
			7: sockets, 8: nlenc.Uint64Bytes(deadConnTimeout), 10: nlenc.Bytes("owner"),
		}},
		{2, map[uint16][]byte{1: nlenc.Uint32Bytes(absentIndex)}},
	}
	if !reflect.DeepEqual(*requests, want) {
		t.Errorf("sent %v, want %v", *requests, want)
	}
	if size, err := unix.GetsockoptInt(int(conn.Fd()), unix.SOL_SOCKET, unix.SO_SNDBUF); err != nil || size < 128*128<<10 {
		t.Errorf("a send buffer of %d bytes cannot hold 128 requests: %v", size, err)
	}
}

// Every request that changes a device must name both the device and its owner tag, because the
// kernel refuses the change otherwise.
func TestChangesNameDeviceAndOwner(t *testing.T) {
	devices, requests := simulatedKernel(t, 0)
	conn, sockets := socket(t)
	d := &Device{devices: devices, number: 3}
	if err := errors.Join(d.Resize(1<<33), d.Reconnect(conn)); err != nil {
		t.Fatal(err)
	}
	index, owner := nlenc.Uint32Bytes(3), nlenc.Bytes("owner")
	want := []request{
		{3, map[uint16][]byte{1: index, 10: owner, 2: nlenc.Uint64Bytes(1 << 33)}},
		{3, map[uint16][]byte{1: index, 10: owner, 7: sockets}},
	}
	if !reflect.DeepEqual(*requests, want) {
		t.Errorf("sent %v, want %v", *requests, want)
	}
}

func TestKernelErrorsAreReturned(t *testing.T) {
	devices, _ := simulatedKernel(t, unix.EINVAL)
	d := &Device{devices: devices, number: 3}
	for name, err := range map[string]error{"Resize": d.Resize(512), "Close": d.Close()} {
		if !errors.Is(err, unix.EINVAL) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := parseIndex([]genetlink.Message{{Data: attribute(t, 2, nlenc.Uint64Bytes(1))}}); err == nil {
		t.Error("a reply without an index was accepted as device 0")
	}
}

func TestOwnedMatchesWholeName(t *testing.T) {
	dir := t.TempDir()
	for device, owner := range map[string]string{"nbd0": "web\n", "nbd1": "web-2\n", "nbd12": "web\n", "nbd2": "\n", "loop0": "web\n"} {
		device = filepath.Join(dir, device)
		if err := errors.Join(os.Mkdir(device, 0o700), os.WriteFile(filepath.Join(device, "backend"), []byte(owner), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := owned(dir, "web"); err != nil || !slices.Equal(got, []uint32{0, 12}) {
		t.Errorf("got %v, %v", got, err)
	}
}
