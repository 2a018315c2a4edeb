package filter

import (
	"bytes"
	"encoding/json"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/network/layout"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// nft runs the installed nft(8) on a host and returns its standard output.
func nft(t *testing.T, h *networktest.Host, args ...string) []byte {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(t.Context(), "nft", args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := h.Try(cmd.Run); err != nil || stderr.Len() > 0 {
		t.Errorf("nft %v: %v: %s", args, err, &stderr)
	}
	return stdout.Bytes()
}

// everyFeature returns test networks that together use every kind of rule in this package.
func everyFeature() []layout.Network {
	addr := netip.MustParseAddr
	tap, tap2 := layout.TapName("web", mac), layout.TapName("db", mac)
	inside := []netip.Addr{addr(webAddress), addr("fd07::2")}
	servers := []netip.Addr{addr("192.0.2.2"), addr("2001:db8::2")}
	overlay := layout.Network{
		Number: 1, NAT: true, Learning: true, Subnets: prefixes("10.7.0.0/24", "fd07::/64"), Servers: servers,
		Underlay: layout.Underlay{Local: addr("192.0.2.1"), Addresses: servers, Ports: []uint16{7440, 7441}},
		Members:  []layout.Member{{MAC: mac, Addresses: inside, Tap: tap, Local: true, Rate: 1 << 20, Exceptions: &layout.Exceptions{IPs: prefixes("10.9.0.0/24", "::/0")}}},
		FloatingIPs: []layout.FloatingIP{
			{IP: addr("192.0.2.50"), Bridge: "br0", To: inside[0], Tap: tap},
			{IP: addr("192.0.2.51"), Bridge: "br0", To: inside[0], Tap: tap, Ports: []layout.FloatingIPPort{{Number: 80}}},
			{IP: addr("2001:db8::50"), Bridge: "br0", To: inside[1], Tap: tap},
			{IP: addr("2001:db8::51"), Bridge: "br0", To: inside[1], Tap: tap, Ports: []layout.FloatingIPPort{{Number: 53, UDP: true}}},
		},
	}
	overlay.Members[0].Exceptions.MACs = []string{"00:00:5e:00:01:07"}
	for _, out := range []bool{false, true} {
		overlay.Rules = append(overlay.Rules,
			layout.Rule{
				Out: out, Allow: true, Taps: []string{tap}, Addresses: inside,
				Peers: prefixes("192.0.2.0/24", "2001:db8::/64"), Protocols: []byte{tcp, udp}, Ports: only(80),
			},
			layout.Rule{Out: out, Anyone: true, Taps: []string{tap}, Addresses: inside})
	}
	return []layout.Network{
		overlay,
		{Number: 2, Isolated: true, Subnets: prefixes("10.8.0.0/24"), Encrypted: true, Peers: []layout.Peer{{Inner: layout.InnerAddress("s2")}}},
		{Number: 3, LAN: "br0", Members: []layout.Member{{MAC: mac, Tap: tap2, Local: true, Exceptions: &layout.Exceptions{VLANs: []uint32{7}}}}},
	}
}

// TestNftListsRules checks that nft(8) can decode every rule. Other firewall tools on the host
// list the whole ruleset, and fail if nft does.
func TestNftListsRules(t *testing.T) {
	h := networktest.NewHost(t)
	addresses, fence := &FloatingIPs{}, NewFence("s1", func() time.Duration { return 0 })
	h.Do(func() error { return Apply(everyFeature()) })
	h.Do(func() error { return addresses.Apply(everyFeature()) })
	h.Do(func() error { return fence.Apply(everyFeature()) })
	h.Do(func() error { return fence.Resume(time.Hour) })
	h.Do(func() error {
		_, err := fence.Permit(everyFeature(), map[string]Permit{"": {Link: time.Hour, FloatingIPs: time.Hour}})
		return err
	})

	text := nft(t, h, "list", "ruleset")
	for _, table := range []string{tableName, firewallTable, fenceTable} {
		if !bytes.Contains(text, []byte("table bridge "+table)) {
			t.Errorf("table %s is not listed", table)
		}
	}
	if !bytes.Contains(text, []byte("table ip "+floatingIPTable)) {
		t.Errorf("table %s is not listed", floatingIPTable)
	}
	if !json.Valid(nft(t, h, "--json", "list", "ruleset")) {
		t.Error("the JSON listing is invalid")
	}
}

// QEMU announces a migrated machine with RARP. The rule must admit only the machine's own addresses.
func TestRARP(t *testing.T) {
	w := newTestbed(t)
	w.apply()
	const ownMAC, otherMAC = "\x52\x54\x00\x00\x00\x02", "\x52\x54\x00\x00\x00\x03"
	announce := func(source, sender, ip, tag string) (heard func() bool) {
		heard = w.db.Capture("eth0", []byte(tag))
		frame := "\xff\xff\xff\xff\xff\xff" + source + "\x80\x35\x00\x01\x08\x00\x06\x04\x00\x03" + sender + ip + sender + ip + tag
		w.machine.SendFrame(frame)
		return heard
	}
	const noIP = "\x00\x00\x00\x00"
	forged := map[string]func() bool{
		"source":     announce(otherMAC, ownMAC, noIP, "forged source"),
		"sender MAC": announce(ownMAC, otherMAC, noIP, "forged sender"),
		"sender IP":  announce(ownMAC, ownMAC, "\x0a\x07\x00\x03", "forged IP"),
	}
	valid := announce(ownMAC, ownMAC, noIP, "valid announcement")
	for deadline := time.Now().Add(timeout); !valid(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the valid announcement was dropped")
		}
	}
	for field, heard := range forged {
		if heard() {
			t.Errorf("an announcement with a forged %s was forwarded", field)
		}
	}
}

// The NAT maps for this many floating IPs exceed one netlink message.
func TestManyFloatingIPs(t *testing.T) {
	const count = 2000
	h, n := networktest.NewHost(t), everyFeature()[0]
	a := n.FloatingIPs[0]
	for n.FloatingIPs = nil; len(n.FloatingIPs) < count; a.IP, a.To = a.IP.Next(), a.To.Next() {
		n.FloatingIPs = append(n.FloatingIPs, a)
	}
	h.Do(func() error { return new(FloatingIPs).Apply([]layout.Network{n}) })
	if got := bytes.Count(nft(t, h, "list", "map", "ip", floatingIPTable, "arriving"), []byte(`"br0"`)); got != count {
		t.Errorf("the map has %d elements, want %d", got, count)
	}
}
