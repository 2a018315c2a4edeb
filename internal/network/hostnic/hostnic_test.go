package hostnic

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"

	"github.com/argon-cluster/argon/internal/network/networktest"
)

const (
	own, other, beyond = "192.0.2.11", "192.0.2.12", "203.0.113.9"
	bridge             = "argonl5"
)

// testbed is a test topology with two servers. The only NIC of the first server connects to the
// second server. The second server acts as the router to a remote address.
type testbed struct {
	server, other *networktest.Host
	notes         string
	nics          *NICs
}

func newTestbed(t *testing.T) *testbed {
	w := &testbed{server: networktest.NewHost(t), other: networktest.NewHost(t), notes: filepath.Join(t.TempDir(), "cards")}
	networktest.Connect(w.server, networktest.End{Name: "eth0", Address: own + "/24"}, w.other, networktest.End{Name: "eth0", Address: other + "/24"})
	w.other.Do(func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		a := address(beyond + "/32")
		return netlink.AddrAdd(lo, &a)
	})
	w.server.Do(func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(other)}) })
	w.restart()
	return w
}

// restart simulates a daemon restart.
func (w *testbed) restart() {
	w.nics = New(Options{ServerID: func() string { return "A" }, StateFile: w.notes, Log: slog.New(slog.DiscardHandler)})
}

// state describes which device has the server's address, and the default route.
func (w *testbed) state() (text string) {
	w.server.Do(func() error {
		list, err := netlink.AddrList(nil, netlink.FAMILY_V4)
		if err != nil {
			return err
		}
		for _, a := range list {
			if l, err := netlink.LinkByIndex(a.LinkIndex); err == nil && a.IP.String() == own {
				text += l.Attrs().Name + " "
			}
		}
		routes, err := netlink.RouteList(nil, netlink.FAMILY_V4)
		for _, r := range routes {
			if l, err := netlink.LinkByIndex(r.LinkIndex); err == nil && r.Gw != nil {
				text += fmt.Sprintf("%s by %s;", r.Gw, l.Attrs().Name)
			}
		}
		return err
	})
	return text
}

const (
	before = "eth0 " + other + " by eth0;"
	moved  = bridge + " " + other + " by " + bridge + ";"
)

func (w *testbed) want(others ...string) {
	w.server.Do(func() error {
		w.nics.reconcile(context.Background(), DesiredState{Bridges: map[string]string{"eth0": bridge}, Peers: others})
		return nil
	})
}

// listen runs an echo server on a host.
func listen(t *testing.T, h *networktest.Host, at string) {
	var ln net.Listener
	h.Do(func() (err error) {
		ln, err = net.Listen("tcp", at)
		return err
	})
	t.Cleanup(func() { _ = ln.Close() })
	go networktest.ServeEcho(ln)
}

// TestNIC checks that connections survive while a server's only NIC is bridged and unbridged.
func TestNIC(t *testing.T) {
	w := newTestbed(t)
	listen(t, w.other, ":7440")
	var conn net.Conn
	w.server.Do(func() (err error) {
		conn, err = net.Dial("tcp", beyond+":7440")
		return err
	})
	defer conn.Close()
	flows := func(when string) {
		t.Helper()
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		if _, err := conn.Write([]byte("x")); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
	}
	flows("initially")
	w.want("192.0.2.99:7440", other+":7440")
	if is := w.state(); is != moved || !slices.Equal(w.nics.Bridged(), []string{"eth0"}) {
		t.Fatalf("got state %s, want %s; bridged NICs %v, problem %s", is, moved, w.nics.Bridged(), w.nics.Problem("eth0"))
	}
	flows("on the bridge")

	// The host's network manager assigns the address to the NIC again.
	w.server.Do(func() error {
		l, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		a := address(own + "/24")
		return netlink.AddrAdd(l, &a)
	})
	w.want()
	if is := w.state(); is != moved {
		t.Errorf("after the NIC got its address again: got state %s", is)
	}

	// Simulate a reboot, which leaves only the NIC with its own configuration.
	w.server.Do(func() error { return w.nics.Release() })
	if is := w.state(); is != before {
		t.Fatalf("after Release: got state %s, want %s", is, before)
	}
	flows("back on the NIC")
	if err := w.nics.saveRecord("eth0", &nicRecord{Bridge: bridge, Others: []string{other + ":7440"}}); err != nil {
		t.Fatal(err)
	}
	w.restart()
	w.server.Do(func() error { return w.nics.Restore(t.Context()) })
	if is := w.state(); is != moved {
		t.Errorf("after a reboot: got state %s", is)
	}
	w.server.Do(func() error { w.nics.reconcile(t.Context(), DesiredState{}); return nil })
	if is := w.state(); is != before || len(w.nics.Bridged()) > 0 {
		t.Errorf("after removing the network: got state %s", is)
	}
	flows("finally")
}

// TestCutOff checks that the change is rolled back if no peer is reachable through the bridge.
func TestCutOff(t *testing.T) {
	for what, others := range map[string][]string{"another server": {other + ":7440"}, "the router": nil} {
		w := newTestbed(t)
		listen(t, w.other, ":7440")
		w.server.Do(func() error { return dropInput(bridge) })
		w.want(others...)
		if is := w.state(); is != before || len(w.nics.Bridged()) > 0 || w.nics.Problem("eth0") == "" {
			t.Errorf("%s is unreachable: got state %s, bridged NICs %v, problem %q", what, is, w.nics.Bridged(), w.nics.Problem("eth0"))
		}
	}
}

// dropInput makes a host drop all input on a device, including ARP.
func dropInput(device string) error {
	c, err := nftables.New()
	if err != nil {
		return err
	}
	for family, hook := range map[nftables.TableFamily]*nftables.ChainHook{
		nftables.TableFamilyIPv4: nftables.ChainHookInput, nftables.TableFamilyARP: nftables.ChainHookPrerouting, // the ARP input hook has this number
	} {
		t := c.AddTable(&nftables.Table{Name: "test", Family: family})
		in := c.AddChain(&nftables.Chain{Name: "in", Table: t, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: nftables.ChainPriorityFilter})
		c.AddRule(&nftables.Rule{Table: t, Chain: in, Exprs: []expr.Any{
			&expr.Meta{Key: expr.MetaKeyIIFNAME, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte(device + "\x00")},
			&expr.Verdict{Kind: expr.VerdictDrop},
		}})
	}
	return c.Flush()
}

// TestInterruptedMove checks that if a daemon exits before it has confirmed connectivity, the next
// daemon rolls back.
func TestInterruptedMove(t *testing.T) {
	for n := range len(PlanBridge(initialHost())) {
		w := newTestbed(t)
		w.server.Do(func() error {
			k, err := w.nics.kernel("eth0", bridge)
			if err != nil {
				return err
			}
			h, err := k.read()
			if err == nil {
				err = w.nics.saveRecord("eth0", &nicRecord{Bridge: bridge, Trial: true})
			}
			steps := PlanBridge(h)
			return errors.Join(err, k.applyAll(steps[:min(n, len(steps))]))
		})
		w.restart()
		w.server.Do(func() error { return w.nics.Restore(t.Context()) })
		if is := w.state(); is != before {
			t.Errorf("interrupted after %d steps: got state %s after Restore", n, is)
		}
	}
}

// TestForeign checks that a device created by others is left alone, and that a missing NIC is not
// an error.
func TestForeign(t *testing.T) {
	w := newTestbed(t)
	w.server.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = bridge
		return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a})
	})
	w.want()
	if is := w.state(); is != before || w.nics.Problem("eth0") == "" {
		t.Errorf("with a foreign bridge: got state %s, problem %q", is, w.nics.Problem("eth0"))
	}
	w.server.Do(func() error {
		w.nics.reconcile(t.Context(), DesiredState{Bridges: map[string]string{"eth7": "argonl7"}})
		return nil
	})
	if p := w.nics.Problem("eth7"); p != "" || len(w.nics.Bridged()) > 0 {
		t.Errorf("missing NIC: bridged NICs %v, problem %q", w.nics.Bridged(), p)
	}
}
