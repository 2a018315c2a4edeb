package qemu

import (
	"net"
	"slices"
	"strconv"
	"testing"

	"github.com/argon-cluster/argon/internal/hypervisor"
)

// SetPorts adds and removes port forwards while QEMU runs. Afterwards QEMU listens on exactly the
// desired ports, regardless of which ports it forwarded before.
func TestSetPorts(t *testing.T) {
	w := newFixture(t)
	port := func(guest int) hypervisor.Port {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		return hypervisor.Port{HostAddress: "127.0.0.1", HostPort: ln.Addr().(*net.TCPAddr).Port, GuestPort: guest}
	}
	http, ssh := port(80), port(22)
	w.spec.Ports = []hypervisor.Port{http}
	g := w.start()
	check := func(p hypervisor.Port, open bool) {
		t.Helper()
		conn, err := net.Dial("tcp", net.JoinHostPort(p.HostAddress, strconv.Itoa(p.HostPort)))
		if err == nil {
			_ = conn.Close()
		}
		if (err == nil) != open {
			t.Errorf("port %d: dial error %v, want open=%v", p.GuestPort, err, open)
		}
	}
	// The existing forwards may have been set by a previous daemon process.
	for _, desired := range [][]hypervisor.Port{{http, ssh}, {ssh}, nil, {http}} {
		if err := g.SetPorts(t.Context(), desired); err != nil {
			t.Fatal(err)
		}
		for _, p := range []hypervisor.Port{http, ssh} {
			check(p, slices.Contains(desired, p))
		}
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	if err := g.SetPorts(t.Context(), []hypervisor.Port{{HostAddress: "127.0.0.1", HostPort: taken.Addr().(*net.TCPAddr).Port, GuestPort: 25}}); err == nil {
		t.Error("SetPorts succeeded for a host port that is in use")
	}
}
