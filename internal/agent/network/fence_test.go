package network

import (
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// revisionGate allows the revisions from its value on.
type revisionGate int64

func (g *revisionGate) Allowed(revision int64) bool { return revision >= int64(*g) }

// floatingIPFixture is server a, which answers for one floating IP.
type floatingIPFixture struct {
	h     *networktest.Host
	n     *Reconciler
	store *catalog.Store
	gate  *revisionGate
	id    string
	site  netip.Addr
	must  func(error)
}

func newFloatingIPFixture(t *testing.T) floatingIPFixture {
	h := networktest.NewHost(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	meta := func(name string) *argonv1.Meta { return &argonv1.Meta{Id: catalog.NewID(), Name: name} }
	site := netip.MustParseAddr("192.0.2.50")
	office := &catalogv1.Network{Meta: meta("office"), Vni: 1, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}}
	shop := &catalogv1.Network{Meta: meta("shop"), Vni: 2, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.1.0.0/24"}}}}}
	nic := &argonv1.NetworkInterface{NetworkId: shop.GetMeta().GetId(), Mac: "52:54:00:00:00:02", Addresses: []string{"10.1.0.2"}}
	web := &catalogv1.Machine{
		Meta: meta("web"), Kind: record.KindContainer, Assignment: &catalogv1.Assignment{ServerId: "a", Epoch: 1},
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{nic}},
	}
	address := &catalogv1.FloatingIP{Meta: meta("site"), Spec: &argonv1.FloatingIPSpec{
		NetworkId: office.GetMeta().GetId(), Ips: []string{site.String()}, To: &argonv1.FloatingIPTarget{MachineId: web.GetMeta().GetId()},
	}}
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: catalog.NewID()})
	must(err)
	for _, r := range []catalog.Record{office, shop, web, address} {
		must(store.Txn().CreateUnchecked(r).Commit(t.Context()))
	}
	log := slog.New(slog.DiscardHandler)
	view := catalog.NewView(store, log)
	var wg sync.WaitGroup
	wg.Go(func() { _ = view.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	must(view.Sync(t.Context()))

	gate := new(revisionGate)
	n := New("a", "192.0.2.1", filepath.Join(t.TempDir(), "key"), view, gate, nil, func([]netip.Prefix) {}, log)
	t.Cleanup(func() {
		h.Do(func() error { // Run stops the gateway services when it returns.
			_ = n.Run(t.Context())
			return nil
		})
	})
	h.Do(func() error {
		err := errors.Join(netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}), networktest.End{Name: "br0", Address: "192.0.2.1/24"}.Up())
		tap, plugErr := n.Plug(web, nic, hypervisor.Tap)
		// The floating IP is on the tap device, which disappears if its file is garbage-collected.
		t.Cleanup(func() { _ = tap.Queues[0].Close() })
		return errors.Join(err, plugErr)
	})
	return floatingIPFixture{h: h, n: n, store: store, gate: gate, id: address.GetMeta().GetId(), site: site, must: must}
}

// claimed reports whether the host has the floating IP.
func (f floatingIPFixture) claimed() (claimed bool) {
	f.h.Do(func() error {
		list, err := netlink.AddrList(nil, netlink.FAMILY_V4)
		claimed = slices.ContainsFunc(list, func(a netlink.Addr) bool { return a.IP.Equal(f.site.AsSlice()) })
		return err
	})
	return claimed
}

// After a lapse, the kernel gets the new lease only when the catalog has been read again and the
// floating IPs that moved meanwhile are gone from the host.
func TestLeaseResumesWithCurrentRules(t *testing.T) {
	f := newFloatingIPFixture(t)
	h, n, store, view, gate, site, must := f.h, f.n, f.store, f.n.view, f.gate, f.site, f.must
	check := func(when string, wantErr error, wantClaimed bool, wantDeadline time.Duration) {
		t.Helper()
		if err := h.Try(n.syncLease); !errors.Is(err, wantErr) {
			t.Fatalf("%s: syncLease returned %v, want %v", when, err, wantErr)
		}
		if claimed, deadline := f.claimed(), n.fence.Deadline(site); claimed != wantClaimed || deadline != wantDeadline {
			t.Errorf("%s: address claimed = %t with deadline %v, want %t and %v", when, claimed, deadline, wantClaimed, wantDeadline)
		}
	}
	hour := boottime.Now() + time.Hour
	n.LeaseRenewed(hour)
	check("first lease", nil, true, hour)
	h.Do(func() error { return n.LimitLease(1) })
	check("lapse", nil, true, 1)

	*gate = revisionGate(view.State().Revision + 1)
	n.revived.Store(false)
	n.LeaseRenewed(hour)
	check("new lease, stale view", errStaleView, true, 1)
	must(store.Txn().Delete(view.State().FloatingIPs.Get(f.id)).Commit(t.Context()))
	must(view.Sync(t.Context()))
	check("new lease, current view", nil, false, hour)
	if !n.revived.Load() {
		t.Error("the floating IPs are not announced again")
	}
}

// A server acknowledges a release only after the address and the BGP route are gone.
func TestAcknowledgeReleases(t *testing.T) {
	f := newFloatingIPFixture(t)
	a, err := f.store.FloatingIPs.Get(t.Context(), f.id)
	f.must(err)
	a.Spec.To, a.PendingReleases = nil, []*catalogv1.FloatingIPRelease{{ServerId: "a"}, {ServerId: "b"}}
	err = f.store.FloatingIPs.Put(t.Context(), a)
	f.must(errors.Join(err, f.n.view.Sync(t.Context())))
	for _, tt := range []struct {
		withdrawal error
		next       string
	}{{errors.New("withdrawal failed"), "a"}, {nil, "b"}} {
		var speaker sync.WaitGroup
		speaker.Go(func() {
			select {
			case result := <-f.n.flushCh:
				result <- tt.withdrawal
			case <-t.Context().Done():
			}
		})
		t.Cleanup(speaker.Wait)
		if err := f.h.Try(func() error { return f.n.acknowledgeReleases(t.Context(), f.store) }); !errors.Is(err, tt.withdrawal) {
			t.Fatalf("acknowledgeReleases returned %v, want %v", err, tt.withdrawal)
		}
		a, err := f.store.FloatingIPs.Get(t.Context(), f.id)
		if f.must(err); f.claimed() || record.AwaitedServer(a, "") != tt.next {
			t.Errorf("address claimed = %t, record = %v; want no address and a wait for %s", f.claimed(), a, tt.next)
		}
	}
}
