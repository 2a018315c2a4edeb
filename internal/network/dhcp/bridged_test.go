package dhcp

import (
	"context"
	"encoding/hex"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv4/nclient4"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// TestStartOnDevice checks that a machine on a bridged network gets its address by DHCP on its own
// tap device, even though the host has no IP address on that device. The machine cannot get another
// machine's address there.
func TestStartOnDevice(t *testing.T) {
	server, machine := networktest.NewHost(t), networktest.NewHost(t)
	tap := layout.TapName("web", mac)
	network := shop()
	network.LAN, network.Router, network.Members[0].Tap = "br0", netip.MustParseAddr("10.7.0.254"), tap
	// The physical network must receive nothing but the ARP announcement.
	other := networktest.NewHost(t)
	networktest.Connect(server, networktest.End{Name: network.LAN}, other, networktest.End{Name: "eth0"})
	told := captureHeaders(t, other)
	const another = "52:54:00:00:00:04"
	network.Members = append(network.Members, layout.Member{Machine: "db", MAC: another, Addresses: []netip.Addr{netip.MustParseAddr("10.7.0.4")}, Tap: "argont-other"})
	networktest.Connect(server, networktest.End{Name: tap}, machine, networktest.End{Name: "eth0", MAC: mac})
	server.Do(func() error {
		s, err := StartOnDevice(tap, func() layout.Network { return network })
		if err == nil {
			t.Cleanup(func() { _ = s.Close() })
		}
		return err
	})
	ask := func(within time.Duration) (lease *nclient4.Lease, err error) {
		return lease, machine.Try(func() error {
			ctx, cancel := context.WithTimeout(t.Context(), within)
			defer cancel()
			c, err := nclient4.New("eth0")
			if err != nil {
				return err
			}
			defer c.Close()
			lease, err = c.Request(ctx)
			return err
		})
	}
	lease, err := ask(30 * time.Second)
	if err != nil {
		t.Fatal(err)
	}
	a := lease.ACK
	if a.YourIPAddr.String() != "10.7.0.2" || a.HostName() != "web" || a.Router()[0].String() != "10.7.0.254" || a.Options.Has(dhcpv4.OptionInterfaceMTU) {
		t.Errorf("unexpected reply: %s", a.Summary())
	}
	select {
	case frame := <-told:
		if frame != "ffffffffffff"+"525400000002"+"0806" {
			t.Errorf("physical network received frame %s, want an ARP announcement", frame)
		}
	case <-time.After(30 * time.Second):
		t.Error("physical network received no ARP announcement")
	}
	machine.Do(func() error { return networktest.End{Name: "eth0", MAC: another}.Up() })
	if lease, err := ask(700 * time.Millisecond); err == nil {
		t.Errorf("db's MAC address got a lease on web's device: %s", lease.ACK.Summary())
	}
}

// captureHeaders returns a channel with the Ethernet headers of the IPv4 and ARP frames that a host
// receives.
func captureHeaders(t *testing.T, h *networktest.Host) <-chan string {
	var f *os.File
	h.Do(func() error {
		fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_NONBLOCK, 0x0300) // all protocols
		f = os.NewFile(uintptr(fd), "eth0")
		return err
	})
	t.Cleanup(func() { _ = f.Close() })
	frames := make(chan string, 100)
	go func() {
		buf := make([]byte, 2000)
		for {
			n, err := f.Read(buf)
			if err != nil {
				return
			}
			if n > linkHeader && buf[12] == 0x08 {
				frames <- hex.EncodeToString(buf[:linkHeader])
			}
		}
	}()
	return frames
}

// TestExternalResolvers checks that a loopback resolver is not offered to machines.
func TestExternalResolvers(t *testing.T) {
	file := func(name, content string) string {
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	stub, real := file("stub", "nameserver 127.0.0.53\n"), file("real", "nameserver 192.0.2.53\nnameserver fd00::53\n")
	if got := externalResolvers([]string{stub, real}); len(got) != 1 || got[0].String() != "192.0.2.53" {
		t.Errorf("resolvers behind a local stub = %v", got)
	}
	if got := externalResolvers([]string{"/not there", stub}); len(got) > 0 {
		t.Errorf("got resolvers %v, want none", got)
	}
}

// FuzzParse checks that any frame yields either a request or an error.
func FuzzParse(f *testing.F) {
	f.Add([]byte("\x00"))
	f.Add(append(make([]byte, linkHeader), 0x4f))
	f.Fuzz(func(t *testing.T, data []byte) {
		if q, err := parse(data); err == nil {
			replyTo(shop(), q)
		}
	})
}
