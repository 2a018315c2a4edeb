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

// world is a server, whose only card leads to another one, which leads on to somebody beyond.
type world struct {
	server, other *networktest.Host
	notes         string
	nics          *NICs
}

func newWorld(t *testing.T) *world {
	w := &world{server: networktest.NewHost(t), other: networktest.NewHost(t), notes: filepath.Join(t.TempDir(), "cards")}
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
	w.again()
	return w
}

// again is another daemon.
func (w *world) again() {
	w.nics = New(Options{ServerID: func() string { return "A" }, Notes: w.notes, Log: slog.New(slog.DiscardHandler)})
}

// has is where the server's address is, and which way leads out.
func (w *world) has() (text string) {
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

func (w *world) want(others ...string) {
	w.server.Do(func() error {
		w.nics.equal(context.Background(), Wanted{Bridges: map[string]string{"eth0": bridge}, Others: others})
		return nil
	})
}

// listen accepts connections, and sends back what comes.
func listen(t *testing.T, h *networktest.Host, at string) {
	var ln net.Listener
	h.Do(func() (err error) {
		ln, err = net.Listen("tcp", at)
		return err
	})
	t.Cleanup(func() { _ = ln.Close() })
	go networktest.ServeEcho(ln)
}

// TestCard: a server's only card gets a bridge and is free again, and connections go on.
func TestNIC(t *testing.T) {
	w := newWorld(t)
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
	flows("at first")
	w.want("192.0.2.99:7440", other+":7440")
	if is := w.has(); is != moved || !slices.Equal(w.nics.Made(), []string{"eth0"}) {
		t.Fatalf("the server has %s, want %s; made: %v, %s", is, moved, w.nics.Made(), w.nics.Problem("eth0"))
	}
	flows("on the bridge")

	// What sets up the host's network gives the card its address again.
	w.server.Do(func() error {
		l, err := netlink.LinkByName("eth0")
		if err != nil {
			return err
		}
		a := address(own + "/24")
		return netlink.AddrAdd(l, &a)
	})
	w.want()
	if is := w.has(); is != moved {
		t.Errorf("given its address again, the server has %s", is)
	}

	// The host restarts: only the card is left, as its own configuration has it.
	w.server.Do(func() error { return w.nics.Release() })
	if is := w.has(); is != before {
		t.Fatalf("released, the server has %s, want %s", is, before)
	}
	flows("on the card again")
	if err := w.nics.note("eth0", &note{Bridge: bridge, Others: []string{other + ":7440"}}); err != nil {
		t.Fatal(err)
	}
	w.again()
	w.server.Do(func() error { return w.nics.Restore(t.Context()) })
	if is := w.has(); is != moved {
		t.Errorf("after a restart the server has %s", is)
	}
	w.server.Do(func() error { w.nics.equal(t.Context(), Wanted{}); return nil })
	if is := w.has(); is != before || len(w.nics.Made()) > 0 {
		t.Errorf("without its network the server has %s", is)
	}
	flows("at last")
}

// TestCutOff: where nobody answers any more on the bridge, all is as it was.
func TestCutOff(t *testing.T) {
	for what, others := range map[string][]string{"another server": {other + ":7440"}, "the router": nil} {
		w := newWorld(t)
		listen(t, w.other, ":7440")
		w.server.Do(func() error { return ignore(bridge) })
		w.want(others...)
		if is := w.has(); is != before || len(w.nics.Made()) > 0 || w.nics.Problem("eth0") == "" {
			t.Errorf("%s does not answer: the server has %s, made %v, problem %q", what, is, w.nics.Made(), w.nics.Problem("eth0"))
		}
	}
}

// ignore has a host drop all that comes in at a device, also what ARP has to say.
func ignore(device string) error {
	c, err := nftables.New()
	if err != nil {
		return err
	}
	for family, hook := range map[nftables.TableFamily]*nftables.ChainHook{
		nftables.TableFamilyIPv4: nftables.ChainHookInput, nftables.TableFamilyARP: nftables.ChainHookPrerouting, // its input has that number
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

// TestHalfWay: a daemon that ends before it knows whether others still answer leaves all of it
// to the next one, which takes it back.
func TestHalfWay(t *testing.T) {
	for n := range len(Into(nic())) {
		w := newWorld(t)
		w.server.Do(func() error {
			k, err := w.nics.kernel("eth0", bridge)
			if err != nil {
				return err
			}
			h, err := k.read()
			if err == nil {
				err = w.nics.note("eth0", &note{Bridge: bridge, Trial: true})
			}
			steps := Into(h)
			return errors.Join(err, k.all(steps[:min(n, len(steps))]))
		})
		w.again()
		w.server.Do(func() error { return w.nics.Restore(t.Context()) })
		if is := w.has(); is != before {
			t.Errorf("after %d steps the next daemon leaves %s", n, is)
		}
	}
}

// TestForeign: a device that somebody else has made is left alone, and a card that is not there
// is no problem.
func TestForeign(t *testing.T) {
	w := newWorld(t)
	w.server.Do(func() error {
		a := netlink.NewLinkAttrs()
		a.Name = bridge
		return netlink.LinkAdd(&netlink.Bridge{LinkAttrs: a})
	})
	w.want()
	if is := w.has(); is != before || w.nics.Problem("eth0") == "" {
		t.Errorf("with another's bridge the server has %s, problem %q", is, w.nics.Problem("eth0"))
	}
	w.server.Do(func() error {
		w.nics.equal(t.Context(), Wanted{Bridges: map[string]string{"eth7": "argonl7"}})
		return nil
	})
	if p := w.nics.Problem("eth7"); p != "" || len(w.nics.Made()) > 0 {
		t.Errorf("a card that is not there: made %v, problem %q", w.nics.Made(), p)
	}
}
