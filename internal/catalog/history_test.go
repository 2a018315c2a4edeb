package catalog_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

// swapper is a test client that uses a machine's epoch as a compare-and-swap register. The client
// logs each operation for the linearizability checker.
type swapper struct {
	t       *testing.T
	history *catalogtest.History
	store   *catalog.Store
	id      string
}

func (s *swapper) run(rounds int) {
	client := s.history.Client()
	for round := range rounds {
		var m *catalogv1.Machine
		out := s.history.Record(client, catalogtest.Input{}, func() catalogtest.Output {
			var err error
			m, err = s.store.Machines.Get(s.t.Context(), s.id)
			return s.outcome(m, err)
		})
		if !out.Unknown {
			m.Assignment.Epoch = uint64(client)<<32 | uint64(round+1)
			in := catalogtest.Input{Write: true, Expect: m.GetMeta().GetRevision(), Value: m.GetAssignment().GetEpoch()}
			out = s.history.Record(client, in, func() catalogtest.Output {
				return s.outcome(m, s.store.Machines.Put(s.t.Context(), m))
			})
		}
		if out.Unknown {
			client = s.history.Client()
		}
	}
}

func (s *swapper) outcome(m *catalogv1.Machine, err error) catalogtest.Output {
	switch {
	case err == nil:
		return catalogtest.Output{Revision: m.GetMeta().GetRevision(), Value: m.GetAssignment().GetEpoch()}
	case errors.Is(err, catalog.ErrConflict):
		return catalogtest.Output{Refused: true}
	case errors.Is(err, catalog.ErrNotFound), errors.Is(err, catalog.ErrExists):
		s.t.Errorf("unexpected error: %v", err)
	}
	return catalogtest.Output{Unknown: true}
}

// Concurrent reads and updates of one record are linearizable, even when connections break.
func TestCompareAndSwap(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	m := mustCreateMachine(t, s, "m")
	h := catalogtest.NewHistory()
	var wg sync.WaitGroup
	for _, name := range []string{"one", "two", "three", "four"} {
		store, err := catalog.Open(t.Context(), etcd.Client(name))
		if err != nil {
			t.Fatal(err)
		}
		wg.Go(func() {
			sw := swapper{t: t, history: h, store: store, id: m.GetMeta().GetId()}
			sw.run(40)
		})
	}
	for range 5 {
		for _, name := range []string{"one", "two", "three", "four"} {
			etcd.Cut(name)
			etcd.Heal(name)
			if _, err := s.Machines.Get(t.Context(), m.GetMeta().GetId()); err != nil {
				t.Error(err)
			}
		}
	}
	wg.Wait()
	if result, n := h.Check(catalogtest.Register{Revision: m.GetMeta().GetRevision()}, time.Minute); result != porcupine.Ok {
		t.Errorf("%d operations: %v", n, result)
	}
}

// The checker detects a lost update and a stale read.
func TestRegisterModel(t *testing.T) {
	write := func(call, end, expect int64, value uint64, out catalogtest.Output) porcupine.Operation {
		return porcupine.Operation{ClientId: int(value), Input: catalogtest.Input{Write: true, Expect: expect, Value: value}, Call: call, Return: end, Output: out}
	}
	read := func(call, end int64, out catalogtest.Output) porcupine.Operation {
		return porcupine.Operation{Input: catalogtest.Input{}, Call: call, Return: end, Output: out}
	}
	first := write(1, 2, 1, 7, catalogtest.Output{Revision: 2, Value: 7})
	for _, tc := range []struct {
		what string
		ops  []porcupine.Operation
		want bool
	}{
		{"one write, read", []porcupine.Operation{first, read(3, 4, catalogtest.Output{Revision: 2, Value: 7})}, true},
		{"stale read", []porcupine.Operation{first, read(3, 4, catalogtest.Output{Revision: 1})}, false},
		{"lost update", []porcupine.Operation{first, write(1, 3, 1, 8, catalogtest.Output{Revision: 3, Value: 8})}, false},
		{"spurious conflict", []porcupine.Operation{write(1, 2, 1, 7, catalogtest.Output{Refused: true})}, false},
		{"unknown outcome, committed", []porcupine.Operation{write(1, 1<<62, 1, 7, catalogtest.Output{Unknown: true}), read(3, 4, catalogtest.Output{Revision: 5, Value: 7})}, true},
		{"unknown outcome, not committed", []porcupine.Operation{write(1, 1<<62, 1, 7, catalogtest.Output{Unknown: true}), read(3, 4, catalogtest.Output{Revision: 1})}, true},
	} {
		if got := porcupine.CheckOperations(catalogtest.Model(catalogtest.Register{Revision: 1}), tc.ops); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.what, got, tc.want)
		}
	}
}

// No concurrent update is lost or applied twice.
func TestUpdatesAddUp(t *testing.T) {
	s, _ := newStore(t)
	ctx := t.Context()
	m := mustCreateMachine(t, s, "m")
	const writers, each = 8, 20
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for range each {
				if _, err := s.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
					m.Assignment.Epoch++
					return nil
				}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if got, err := s.Machines.ByName(ctx, "m"); err != nil || got.GetAssignment().GetEpoch() != writers*each {
		t.Errorf("%d updates left %d, %v", writers*each, got.GetAssignment().GetEpoch(), err)
	}
}
