package catalog_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestOrdinaryWritesCannotChangeSpecs(t *testing.T) {
	s, _ := newStore(t)
	pool := &catalogv1.DevicePool{Meta: &argonv1.Meta{Name: "a"}, Spec: &argonv1.DevicePoolSpec{}}
	creation := s.Txn().CreateUnchecked(pool)
	st, _ := creation.Preview(catalog.NewState())
	var err error
	if pool.Meta.Revision, err = creation.CommitRevision(t.Context()); err != nil {
		t.Fatal(err)
	}
	changed := proto.CloneOf(pool)
	changed.Spec.Description = "changed"
	for name, txn := range map[string]*catalog.Txn{
		"create":          s.TxnOn(st).Create(&catalogv1.DevicePool{Meta: &argonv1.Meta{Name: "b"}}),
		"put":             s.TxnOn(st).Put(changed),
		"touch":           s.TxnOn(st).Touch(changed),
		"without a state": s.Txn().Put(changed),
	} {
		if err := txn.Commit(t.Context()); err == nil || !strings.Contains(err.Error(), "only the write path") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if err := s.TxnOn(st).Put(pool).Commit(t.Context()); err != nil {
		t.Errorf("unchanged spec: %v", err)
	}
}

func TestReceiptsAreBoundedPerCaller(t *testing.T) {
	s, _ := newStore(t)
	add := func(caller, request string) error {
		txn := s.Txn()
		if err := txn.AddReceipt(t.Context(), caller, request, catalog.Receipt{}); err != nil {
			return err
		}
		return txn.Commit(t.Context())
	}
	expect := func(caller, request string, want bool) {
		t.Helper()
		if got, err := s.Receipt(t.Context(), caller, request); err != nil || (got != nil) != want {
			t.Errorf("request %s of %s: got %v, %v", request, caller, got, err)
		}
	}
	err := add("bob", "0")
	for i := range 257 {
		err = errors.Join(err, add("eve", fmt.Sprint(i)))
	}
	if again := add("bob", "0"); err != nil || !errors.Is(again, catalog.ErrConflict) {
		t.Fatalf("got %v, and %v for a second receipt", err, again)
	}
	expect("eve", "0", false)
	expect("eve", "1", true)
	txn := s.Txn()
	txn.DeleteReceipts("eve")
	if err := txn.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect("eve", "1", false)
	expect("bob", "0", true)
}

func TestRebindingChangesOnlyIDs(t *testing.T) {
	s, _ := newStore(t)
	spec := &argonv1.FirewallRuleSpec{To: []*argonv1.FirewallPeer{record.MachinePeer("A")}}
	rule := &catalogv1.FirewallRule{Meta: &argonv1.Meta{Name: "a"}, Spec: spec}
	if err := s.Firewall.Create(t.Context(), rule); err != nil {
		t.Fatal(err)
	}
	st, _ := s.Txn().CreateUnchecked(rule).Preview(catalog.NewState())
	rebound, widened := proto.CloneOf(rule), proto.CloneOf(rule)
	rebound.Spec.To[0], widened.Spec.To = record.MachinePeer("B"), nil
	_, throughTable := s.Firewall.Update(t.Context(), rule.GetMeta().GetId(), func(r *catalogv1.FirewallRule) error {
		r.Spec.Egress = true
		return nil
	})
	for name, err := range map[string]error{
		"not allowed":  s.TxnOn(st).Put(rebound).Commit(t.Context()),
		"other change": s.TxnOn(st).AllowRebinding().Put(widened).Commit(t.Context()),
		"table":        throughTable,
	} {
		if err == nil || !strings.Contains(err.Error(), "only the write path") {
			t.Errorf("%s: got %v", name, err)
		}
	}
	if err := s.TxnOn(st).AllowRebinding().Put(rebound).Commit(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestDeletedInstanceKeepsItsName(t *testing.T) {
	st := catalog.NewState()
	st.Apps.Put("A", &catalogv1.App{Meta: &argonv1.Meta{Id: "A", Name: "web"}})
	for id, want := range map[string]string{"A/web-1": "web-1", "REMOVED/web-1": "REMOVED/web-1"} {
		if got := st.TargetName(schema.Reference{Kind: "machine", Name: id, ByID: true}); got != want {
			t.Errorf("%s is named %q, want %q", id, got, want)
		}
	}
}
