package catalog_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// TestClaims: an address is one machine's as long as there is that machine, and a network
// stays as long as somebody is in it, whoever is faster.
func TestClaims(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	shop := &argonv1.Network{Meta: &argonv1.Meta{Name: "shop"}, Vni: 1}
	if err := s.Networks.Create(ctx, shop); err != nil {
		t.Fatal(err)
	}
	in := func(name, network, mac, address string) *argonv1.Machine {
		m := machine(name)
		m.Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: network, Mac: mac, Addresses: []string{address}}}
		return m
	}
	id := shop.GetMeta().GetId()
	web := in("web", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, web); err != nil {
		t.Fatal(err)
	}
	leads := func(name, ip, machine string) *argonv1.FloatingIP {
		return &argonv1.FloatingIP{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.FloatingIPSpec{NetworkId: id, Ips: []string{ip}, To: &argonv1.FloatingIPTarget{MachineId: machine}}}
	}
	site := leads("site", "192.0.2.50", web.GetMeta().GetId())
	if err := s.FloatingIPs.Create(ctx, site); err != nil {
		t.Fatal(err)
	}
	before := content(t, cli)
	for what, txn := range map[string]*catalog.Txn{
		"a number that is taken":           s.Txn().Create(&argonv1.Network{Meta: &argonv1.Meta{Name: "other"}, Vni: 1}),
		"an address that is taken":         s.Txn().Create(in("db", id, "m2", "10.0.0.2")),
		"a hardware address that is taken": s.Txn().Create(in("db", id, "m1", "10.0.0.3")),
		"a network that is not there":      s.Txn().Create(in("db", "gone", "m2", "10.0.0.3")),
		"a network that is used":           s.Txn().Delete(proto.CloneOf(shop)),
		"one that leads to another":        s.Txn().Create(leads("other", "192.0.2.50", web.GetMeta().GetId())),
		"a machine's, to lead to another":  s.Txn().Create(leads("other", "10.0.0.2", web.GetMeta().GetId())),
		"one that leads to a machine":      s.Txn().Create(in("db", id, "m2", "192.0.2.50")),
		"one that leads to none":           s.Txn().Create(leads("other", "192.0.2.51", "gone")),
	} {
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			t.Errorf("%s: %v, want a conflict", what, err)
		}
	}
	if after := content(t, cli); after != before {
		t.Errorf("something was written: before\n%s\nafter\n%s", before, after)
	}
	if err := s.FloatingIPs.Delete(ctx, site); err != nil {
		t.Fatal(err)
	}
	if err := s.Machines.Put(ctx, web); err != nil {
		t.Errorf("a machine changes: %v", err)
	}
	was := proto.CloneOf(web)
	web.Spec.Networks[0].Mac, web.Spec.Networks[0].Addresses = "m3", []string{"10.0.0.4"}
	if err := s.Txn().PutMachine(web, was).Commit(ctx); err != nil {
		t.Errorf("it gets other addresses: %v", err)
	}
	if _, err := s.Machines.Get(ctx, web.GetMeta().GetId()); err != nil {
		t.Fatal(err)
	}
	old := in("old", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, old); err != nil {
		t.Errorf("the addresses that it had: %v", err)
	}
	web, err := s.Machines.Get(ctx, web.GetMeta().GetId())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Txn().PutMachine(proto.CloneOf(was), web).Commit(ctx); err == nil {
		t.Error("it gets addresses back that another has")
	}
	if err := s.Txn().Delete(web).Delete(old).Commit(ctx); err != nil {
		t.Fatal(err)
	}
	db := in("db", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, db); err != nil {
		t.Errorf("the address of a machine that is gone: %v", err)
	}
	if err := s.Txn().Delete(db).Commit(ctx); err != nil {
		t.Fatal(err)
	}
	if err := s.Networks.Delete(ctx, shop); err != nil {
		t.Errorf("a network that nobody is in: %v", err)
	}
}
