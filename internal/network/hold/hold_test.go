package hold

import (
	"bytes"
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/ingress"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// testbed is a guest whose packets reach its host through a bridge.
type testbed struct {
	*testing.T
	host     *networktest.Host
	sender   net.Conn
	receiver net.PacketConn
}

func newTestbed(t *testing.T) *testbed {
	b := &testbed{T: t, host: networktest.NewHost(t)}
	guest := networktest.NewHost(t)
	networktest.Connect(b.host, networktest.End{Name: "tap"}, guest, networktest.End{Name: "eth0", Address: "10.0.0.2/24"})
	b.host.Do(func() (err error) {
		bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br"}}
		tap := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "tap"}}
		err = errors.Join(netlink.LinkAdd(bridge), netlink.LinkSetMaster(tap, bridge), networktest.End{Name: "br", Address: "10.0.0.1/24"}.Up())
		if err == nil {
			b.receiver, err = net.ListenPacket("udp", "10.0.0.1:9")
		}
		return err
	})
	guest.Do(func() (err error) {
		b.sender, err = net.Dial("udp", "10.0.0.1:9")
		return err
	})
	t.Cleanup(func() { _, _ = b.sender.Close(), b.receiver.Close() })
	b.send("first") // This resolves the address.
	b.expect("first")
	return b
}

func (b *testbed) send(text string) {
	if _, err := b.sender.Write([]byte(text)); err != nil {
		b.Fatal(err)
	}
}

// expect checks the next packet. An empty text means that none arrives.
func (b *testbed) expect(text string) {
	b.Helper()
	wait := time.Minute
	if text == "" {
		wait = 100 * time.Millisecond
	}
	_ = b.receiver.SetReadDeadline(time.Now().Add(wait))
	buffer := make([]byte, 100)
	n, _, err := b.receiver.ReadFrom(buffer)
	if string(buffer[:max(n, 0)]) != text || err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		b.Fatalf("received %q, %v; want %q", buffer[:max(n, 0)], err, text)
	}
}

func (b *testbed) start() (q *Queue) {
	b.host.Do(func() (err error) {
		q, err = Start([]string{"tap"})
		return err
	})
	b.Cleanup(func() { _ = q.Close() })
	return q
}

func TestPacketsWaitForTheirMark(t *testing.T) {
	b := newTestbed(t)
	q := b.start()
	b.send("early")
	b.expect("")
	release := q.Mark()
	b.send("late")
	release()
	b.expect("early")
	b.expect("")
	q.Mark()()
	b.expect("late")
}

func TestPacketsAreDroppedUntilTheEnd(t *testing.T) {
	b := newTestbed(t)
	_ = b.start().Close()
	b.send("dropped")
	b.expect("")
	for range 2 {
		b.host.Do(func() error { return End([]string{"missing", "tap"}) })
	}
	b.send("passed")
	b.expect("passed")
}

// The kernel would keep a huge frame in memory, or split it into millions of segments.
func TestOnlyGuardedFramesAreHeld(t *testing.T) {
	tap := &netlink.Tuntap{
		LinkAttrs: netlink.LinkAttrs{Name: "tap"}, Mode: netlink.TUNTAP_MODE_TAP, Queues: 1, NonPersist: true, Flags: netlink.TUNTAP_NO_PI,
	}
	b := &testbed{T: t, host: networktest.NewHost(t)}
	b.host.Do(func() error {
		guard, _ := ingress.NewGuard() // Checksums do not matter here.
		return errors.Join(netlink.LinkAdd(tap), netlink.LinkSetUp(tap), guard.Protect(tap))
	})
	defer tap.Fds[0].Close()
	q := b.start()
	for _, size := range []int{500_000, 100} {
		if _, err := tap.Fds[0].Write(bytes.Repeat([]byte{0x88}, size)); err != nil {
			t.Fatal(err)
		}
	}
	_, _ = unix.Poll([]unix.PollFd{{Fd: int32(q.taps[0]), Events: unix.POLLIN}}, 60_000)
	if n, err := unix.Read(q.taps[0], q.buffer); err != nil || n > 200 {
		t.Errorf("the first held frame has %d bytes: %v", n, err)
	}
}
