package catalog_test

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// An address belongs to one machine for as long as the machine exists, and a network cannot be
// deleted while it is in use, regardless of the order of concurrent calls.
func TestClaims(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	shop := &catalogv1.Network{Meta: &argonv1.Meta{Name: "shop"}, Vni: 1}
	if err := s.Networks.Create(ctx, shop); err != nil {
		t.Fatal(err)
	}
	in := func(name, network, mac, address string) *catalogv1.Machine {
		m := machine(name)
		m.Spec.Networks = []*argonv1.NetworkInterface{{NetworkId: network, Mac: mac, Addresses: []string{address}}}
		return m
	}
	id := shop.GetMeta().GetId()
	web := in("web", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, web); err != nil {
		t.Fatal(err)
	}
	floatingIP := func(name, ip, machine string) *catalogv1.FloatingIP {
		return &catalogv1.FloatingIP{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.FloatingIPSpec{NetworkId: id, Ips: []string{ip}, To: &argonv1.FloatingIPTarget{MachineId: machine}}}
	}
	site := floatingIP("site", "192.0.2.50", web.GetMeta().GetId())
	if err := s.FloatingIPs.Create(ctx, site); err != nil {
		t.Fatal(err)
	}
	before := content(t, cli)
	for what, txn := range map[string]*catalog.Txn{
		"duplicate network number":             s.Txn().CreateUnchecked(&catalogv1.Network{Meta: &argonv1.Meta{Name: "other"}, Vni: 1}),
		"duplicate IP address":                 s.Txn().Create(in("db", id, "m2", "10.0.0.2")),
		"duplicate MAC address":                s.Txn().Create(in("db", id, "m1", "10.0.0.3")),
		"missing network":                      s.Txn().Create(in("db", "gone", "m2", "10.0.0.3")),
		"delete network in use":                s.Txn().Delete(proto.CloneOf(shop)),
		"duplicate floating IP":                s.Txn().CreateUnchecked(floatingIP("other", "192.0.2.50", web.GetMeta().GetId())),
		"floating IP with a machine's address": s.Txn().CreateUnchecked(floatingIP("other", "10.0.0.2", web.GetMeta().GetId())),
		"machine with a floating IP's address": s.Txn().Create(in("db", id, "m2", "192.0.2.50")),
		"floating IP for a missing machine":    s.Txn().CreateUnchecked(floatingIP("other", "192.0.2.51", "gone")),
	} {
		if err := txn.Commit(ctx); !errors.Is(err, catalog.ErrConflict) {
			t.Errorf("%s: %v, want a conflict", what, err)
		}
	}
	if after := content(t, cli); after != before {
		t.Errorf("rejected transactions changed the catalog: before\n%s\nafter\n%s", before, after)
	}
	if err := s.FloatingIPs.Delete(ctx, site); err != nil {
		t.Fatal(err)
	}
	if err := s.Machines.Put(ctx, web); err != nil {
		t.Errorf("update machine: %v", err)
	}
	was := proto.CloneOf(web)
	web.Spec.Networks[0].Mac, web.Spec.Networks[0].Addresses = "m3", []string{"10.0.0.4"}
	if err := s.Txn().PutMachine(web, was).Commit(ctx); err != nil {
		t.Errorf("change machine addresses: %v", err)
	}
	if _, err := s.Machines.Get(ctx, web.GetMeta().GetId()); err != nil {
		t.Fatal(err)
	}
	old := in("old", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, old); err != nil {
		t.Errorf("reuse released addresses: %v", err)
	}
	web, err := s.Machines.Get(ctx, web.GetMeta().GetId())
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Txn().PutMachine(proto.CloneOf(was), web).Commit(ctx); err == nil {
		t.Error("machine reclaimed addresses that another machine holds")
	}
	if err := s.Txn().Delete(web).Delete(old).Commit(ctx); err != nil {
		t.Fatal(err)
	}
	db := in("db", id, "m1", "10.0.0.2")
	if err := s.Machines.Create(ctx, db); err != nil {
		t.Errorf("reuse address of a deleted machine: %v", err)
	}
	if err := s.Txn().Delete(db).Commit(ctx); err != nil {
		t.Fatal(err)
	}
	if err := s.Networks.Delete(ctx, shop); err != nil {
		t.Errorf("delete unused network: %v", err)
	}
}

func TestMachinesAndAppsShareNames(t *testing.T) {
	s, _ := newStore(t)
	app := func(name string) *catalogv1.App { return &catalogv1.App{Meta: &argonv1.Meta{Name: name}} }
	db, instance := machine("db"), machine("files")
	instance.InstanceOf = &argonv1.InstanceOf{Number: 1}
	if err := errors.Join(s.Machines.Create(t.Context(), db), s.Txn().Create(app("web")).Create(app("files")).Commit(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := s.Machines.Create(t.Context(), instance); err != nil {
		t.Errorf("create an instance with the name of its app: %v", err)
	}
	renamed := proto.CloneOf(db)
	renamed.Meta.Name = "web"
	for what, txn := range map[string]*catalog.Txn{
		"create an app":    s.Txn().Create(app("db")),
		"create a machine": s.Txn().Create(machine("web")),
		"rename a machine": s.Txn().PutMachine(renamed, db),
	} {
		if err := txn.Commit(t.Context()); !errors.Is(err, catalog.ErrExists) {
			t.Errorf("%s: got %v, want %v", what, err, catalog.ErrExists)
		}
	}
}
