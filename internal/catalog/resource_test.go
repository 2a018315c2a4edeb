package catalog_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestOrdinaryWritesRefuseResources(t *testing.T) {
	s, _ := newStore(t)
	for _, kind := range schema.Kinds() {
		r := schema.Fill(catalog.NewRecord(kind), &argonv1.Meta{Name: "a", Revision: 1}, schema.Spec(schema.New(kind)))
		for _, txn := range []*catalog.Txn{s.Txn().Create(r), s.Txn().Put(r)} {
			if err := txn.Commit(t.Context()); err == nil || !strings.Contains(err.Error(), "only the write path") {
				t.Errorf("%s: got %v", kind, err)
			}
		}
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
