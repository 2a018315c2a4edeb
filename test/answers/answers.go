// Package answers observes which hosts answer for an IP address, as any host on the network would:
// by broadcasting ARP requests and listening to ARP traffic (RFC 826).
//
// It detects two hosts answering at the same time. Deciding which hosts may answer, and when, is
// left to the tests.
package answers

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mdlayher/packet"
	"golang.org/x/sys/unix"
)

const (
	// probeInterval is the time between ARP requests for an address.
	probeInterval = 10 * time.Millisecond
	// maxMissedProbes is the number of unanswered ARP requests that ends a Turn, which is a period
	// during which one host answers for an address. If the host replies again after that, a new
	// Turn starts.
	maxMissedProbes = 5
)

// Watch observes ARP traffic until its test ends.
type Watch struct {
	t    testing.TB
	conn *packet.Conn
	own  net.HardwareAddr
	ips  []netip.Addr

	mu         sync.Mutex
	probeCount uint32
	turns      map[netip.Addr]turns
	// conflicts records, for each address, the first pair of hosts that answered at the same time.
	conflicts map[netip.Addr]string
}

// Begin starts watching the given addresses on a network device. The second argument is a wrapper
// that must run a function on the host that has the device.
func Begin(t testing.TB, in func(func() error) error, device string, ips ...netip.Addr) *Watch {
	t.Helper()
	w := &Watch{t: t, ips: ips, turns: map[netip.Addr]turns{}, conflicts: map[netip.Addr]string{}}
	if err := in(func() error {
		d, err := net.InterfaceByName(device)
		if err != nil {
			return err
		}
		w.own = d.HardwareAddr
		if w.conn, err = packet.Listen(d, packet.Raw, unix.ETH_P_ARP, nil); err != nil {
			return err
		}
		return w.conn.SetPromiscuous(true) // so that a bridge also delivers frames for other hosts
	}); err != nil {
		t.Fatalf("watch ARP for %v: %v", ips, err)
	}
	var asking, listening sync.WaitGroup
	ended := make(chan struct{})
	asking.Go(func() { w.probe(ended) })
	listening.Go(w.listen)
	t.Cleanup(func() {
		close(ended)
		asking.Wait() // stop probing first, because a write to a closed socket can fail with several different errors
		_ = w.conn.Close()
		listening.Wait()
	})
	return w
}

// probe repeatedly sends an ARP request for each address. Each round uses a different sender MAC
// address, which the reply echoes, so replies can be matched to requests.
func (w *Watch) probe(ended <-chan struct{}) {
	tick := time.NewTicker(probeInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-ended:
			return
		}
		w.mu.Lock()
		w.probeCount++
		asked := w.probeCount
		w.mu.Unlock()
		for _, ip := range w.ips {
			// The sender IP address is zero, so no host caches it.
			frame := slices.Concat(broadcast, w.own, []byte{8, 6, 0, 1, 8, 0, 6, 4, 0, request}, probeMAC(asked),
				make([]byte, 4), make([]byte, 6), ip.AsSlice())
			if _, err := w.conn.WriteTo(frame, &packet.Addr{HardwareAddr: broadcast}); err != nil {
				w.t.Errorf("send ARP request for %s: %v", ip, err)
				return
			}
		}
	}
}

var broadcast = net.HardwareAddr{255, 255, 255, 255, 255, 255}

const request, reply = 1, 2

// probeMAC returns the sender MAC address for the given request number.
func probeMAC(question uint32) net.HardwareAddr {
	return binary.BigEndian.AppendUint32(net.HardwareAddr{2, 'A'}, question)
}

func (w *Watch) listen() {
	frame := make([]byte, 100)
	for {
		n, _, err := w.conn.ReadFrom(frame)
		if err != nil {
			return // the watch has ended
		}
		if n >= 42 {
			w.handleARP(frame[14:42], time.Now())
		}
	}
}

// handleARP records an ARP packet's claim to an address.
func (w *Watch) handleARP(arp []byte, now time.Time) {
	speaker, to := net.HardwareAddr(arp[8:14]).String(), arp[18:24]
	ip, _ := netip.AddrFromSlice(arp[14:18])
	if !slices.Contains(w.ips, ip) {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	at := 2*int(w.probeCount) + 1 // by default, treat the packet as an unsolicited claim made after the latest request
	if question := binary.BigEndian.Uint32(to[2:]); arp[7] == reply && bytes.Equal(to, probeMAC(question)) {
		at = 2 * int(question)
	}
	list, others := w.turns[ip].addClaim(speaker, at, now)
	if w.turns[ip] = list; len(others) > 0 && w.conflicts[ip] == "" {
		w.conflicts[ip] = fmt.Sprintf("%s and %s", speaker, others[0])
	}
}

// Conflicts returns the addresses that two hosts have answered for at the same time, with the
// hosts' MAC addresses.
func (w *Watch) Conflicts() map[netip.Addr]string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return maps.Clone(w.conflicts)
}

// Turn is a period during which one host answered for an address.
type Turn struct {
	// Host is the host's MAC address.
	Host         string
	Began, Ended time.Time

	first, last int
}

// Turns returns the periods during which each host answered for an address, ordered by start time.
func (w *Watch) Turns(ip netip.Addr) []Turn {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.turns[ip])
}

type turns []Turn

// addClaim records that a host claimed the IP address in an ARP packet. It returns the other hosts
// that were claiming the address during an overlapping period. Claims are ordered by a sequence
// number (the "at" argument) rather than by time. The number 2n stands for a reply to ARP request
// n. The number 2n+1 stands for an unsolicited claim between requests n and n+1.
func (t turns) addClaim(host string, at int, now time.Time) (_ turns, others []string) {
	i := slices.IndexFunc(t, func(o Turn) bool { return o.Host == host && at-o.last <= 2*maxMissedProbes })
	if i < 0 {
		i, t = len(t), append(t, Turn{Host: host, Began: now, first: at, last: at})
	}
	t[i].first, t[i].last, t[i].Ended = min(t[i].first, at), max(t[i].last, at), now
	for _, o := range t {
		if o.Host != host && o.first <= t[i].last && t[i].first <= o.last {
			others = append(others, o.Host)
		}
	}
	return t, others
}
