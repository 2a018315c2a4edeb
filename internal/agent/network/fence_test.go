package network

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/network/networktest"
)

// revisionGate allows the revisions from its value on.
type revisionGate int64

func (g *revisionGate) Allowed(revision int64) bool { return revision >= int64(*g) }

// After a lapse, the kernel gets the new lease only when the catalog has been read again and the
// floating IPs that moved meanwhile are gone from the host.
func TestLeaseResumesWithCurrentRules(t *testing.T) {
	h := networktest.NewHost(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	meta := func(name string) *argonv1.Meta { return &argonv1.Meta{Id: catalog.NewID(), Name: name} }
	site := netip.MustParseAddr("192.0.2.50")
	office := &argonv1.Network{Meta: meta("office"), Vni: 1, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Bridged{Bridged: &argonv1.Bridged{Bridge: "br0"}}}}
	shop := &argonv1.Network{Meta: meta("shop"), Vni: 2, Spec: &argonv1.NetworkSpec{Kind: &argonv1.NetworkSpec_Overlay{Overlay: &argonv1.Overlay{Subnets: []string{"10.1.0.0/24"}}}}}
	nic := &argonv1.NetworkInterface{NetworkId: shop.GetMeta().GetId(), Mac: "52:54:00:00:00:02", Addresses: []string{"10.1.0.2"}}
	web := &argonv1.Machine{
		Meta: meta("web"), Kind: record.KindContainer, Assignment: &argonv1.Assignment{ServerId: "a", Epoch: 1},
		Spec: &argonv1.MachineSpec{Networks: []*argonv1.NetworkInterface{nic}},
	}
	address := &argonv1.FloatingIP{Meta: meta("site"), Spec: &argonv1.FloatingIPSpec{
		NetworkId: office.GetMeta().GetId(), Ips: []string{site.String()}, To: &argonv1.FloatingIPTarget{MachineId: web.GetMeta().GetId()},
	}}
	store, err := catalog.Create(t.Context(), catalogtest.Start(t), &argonv1.Cluster{Id: catalog.NewID()})
	must(err)
	for _, r := range []catalog.Record{office, shop, web, address} {
		must(store.Txn().Create(r).Commit(t.Context()))
	}
	log := slog.New(slog.DiscardHandler)
	view := catalog.NewView(store, log)
	var wg sync.WaitGroup
	wg.Go(func() { _ = view.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	must(view.Sync(t.Context()))

	gate := new(revisionGate)
	n := New("a", "192.0.2.1", filepath.Join(t.TempDir(), "key"), view, gate, nil, log)
	defer h.Do(func() error { // Run stops the gateway services when it returns.
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		_ = n.Run(ctx)
		return nil
	})
	h.Do(func() error {
		err := errors.Join(netlink.LinkAdd(&netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}), networktest.End{Name: "br0", Address: "192.0.2.1/24"}.Up())
		_, plugErr := n.Plug(web, nic)
		return errors.Join(err, plugErr)
	})
	check := func(when string, wantErr error, wantClaimed bool, wantDeadline time.Duration) {
		t.Helper()
		if err := h.Try(n.syncLease); !errors.Is(err, wantErr) {
			t.Fatalf("%s: syncLease returned %v, want %v", when, err, wantErr)
		}
		h.Do(func() error {
			list, err := netlink.AddrList(nil, netlink.FAMILY_V4)
			claimed := slices.ContainsFunc(list, func(a netlink.Addr) bool { return a.IP.Equal(site.AsSlice()) })
			if deadline := n.fence.Deadline(site); claimed != wantClaimed || deadline != wantDeadline {
				t.Errorf("%s: address claimed = %t with deadline %v, want %t and %v", when, claimed, deadline, wantClaimed, wantDeadline)
			}
			return err
		})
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
	must(store.Txn().Delete(view.State().FloatingIPs.Get(address.GetMeta().GetId())).Commit(t.Context()))
	must(view.Sync(t.Context()))
	check("new lease, current view", nil, false, hour)
	if !n.revived.Load() {
		t.Error("the floating IPs are not announced again")
	}
}
