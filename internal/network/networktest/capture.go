package networktest

import (
	"bytes"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// Open opens an existing named network namespace, as created by ip-netns(8).
func Open(t testing.TB, name string) *Host {
	t.Helper()
	f, err := os.Open("/run/netns/" + name)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = f.Close() })
	return &Host{t: t, file: f}
}

// Capture starts a packet capture on a device, and searches the captured packets for the given
// bytes. An empty device name means all devices. The returned function reports whether the bytes
// have been seen so far.
func (h *Host) Capture(device string, what []byte) (heard func() bool) {
	h.t.Helper()
	const everything = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8 // in network byte order
	var socket *os.File
	h.Do(func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, everything)
		if err != nil {
			return err
		}
		socket = os.NewFile(uintptr(fd), "packets")
		if device == "" {
			return nil
		}
		l, err := net.InterfaceByName(device)
		if err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: everything, Ifindex: l.Index})
	})
	var found atomic.Bool
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		packet := make([]byte, 1<<17)
		for {
			n, err := socket.Read(packet)
			if err != nil {
				return
			}
			if bytes.Contains(packet[:n], what) {
				found.Store(true)
			}
		}
	}()
	h.t.Cleanup(func() {
		_ = socket.Close()
		<-ended
	})
	return found.Load
}

// SendFrame sends an Ethernet frame from the host's device eth0.
func (h *Host) SendFrame(frame string) {
	h.Do(func() error {
		eth0, err := net.InterfaceByName("eth0")
		if err != nil {
			return err
		}
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		err = unix.Sendto(fd, []byte(frame), 0, &unix.SockaddrLinklayer{Ifindex: eth0.Index})
		return errors.Join(err, unix.Close(fd))
	})
}
