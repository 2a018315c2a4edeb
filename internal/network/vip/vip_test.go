package vip_test

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/network/fabric"
	"github.com/argon-cluster/argon/internal/network/networktest"
	"github.com/argon-cluster/argon/internal/network/vip"
)

func TestAssign(t *testing.T) {
	for prefix, bits := range map[string]string{"192.0.2.": "/24", "2001:db8::": "/64"} {
		t.Run(prefix, func(t *testing.T) {
			a, b := networktest.NewHost(t), networktest.NewHost(t)
			networktest.Connect(a, networktest.End{Name: "eth0", Address: prefix + "1" + bits}, b, networktest.End{Name: "eth1", Address: prefix + "2" + bits})
			own, peer, ip := netip.MustParseAddr(prefix+"1"), netip.MustParseAddr(prefix+"2"), netip.MustParseAddr(prefix+"3")
			a.Do(func() error {
				if _, _, err := vip.Assign(own, time.Hour); err == nil {
					t.Error("Assign took over the host's own address")
				}
				for _, want := range []bool{true, false} {
					if device, added, err := vip.Assign(ip, time.Hour); err != nil || device != "eth0" || added != want {
						return fmt.Errorf("got %q, %t, %v; want eth0, %t", device, added, err, want)
					}
				}
				if source, _, err := fabric.Route(peer); source != own {
					t.Errorf("source address is %v, %v; want %v", source, err, own)
				}
				if list, err := fabric.HostAddresses(); len(list) != 1 {
					t.Errorf("host addresses are %v, %v; want only %v", list, err, own)
				}
				return nil
			})
			b.Do(func() error {
				for range 60 { // A new link needs a moment before it carries IPv6.
					if vip.InUse(t.Context(), ip) {
						return nil
					}
				}
				return errors.New("no host answers for the address")
			})
			a.Do(func() error { return vip.Remove(ip) })
			b.Do(func() error {
				if vip.InUse(t.Context(), ip) {
					t.Error("the address is in use after Remove")
				}
				return nil
			})
		})
	}
}
