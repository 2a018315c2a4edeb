package catalog_test

import (
	"context"
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// stoppingVoter fails one transaction as a stopping etcd member does.
type stoppingVoter struct {
	pb.KVClient
	// next is called instead of committing the next transaction. It can call propose to commit that
	// transaction anyway.
	next func(propose func())
	// refusals are the errors with which the next transactions are rejected.
	refusals []error
}

func (v *stoppingVoter) Txn(ctx context.Context, r *pb.TxnRequest, opts ...grpc.CallOption) (*pb.TxnResponse, error) {
	if len(v.refusals) > 0 {
		err := v.refusals[0]
		v.refusals = v.refusals[1:]
		return nil, err
	}
	next := v.next
	if v.next = nil; next == nil {
		return v.KVClient.Txn(ctx, r, opts...)
	}
	next(func() { _, _ = v.KVClient.Txn(ctx, r, opts...) })
	return nil, rpctypes.ErrGRPCStopped
}

func TestWriteSurvivesStoppingVoter(t *testing.T) {
	s, cli := newStore(t)
	voter := &stoppingVoter{KVClient: pb.NewKVClient(cli.ActiveConnection())}
	cli.KV = clientv3.NewKVFromKVClient(voter, cli)
	addCPU := func(id string) (*catalogv1.Machine, error) {
		return s.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
			m.Spec.Cpus++
			return nil
		})
	}
	for name, fault := range map[string]func(func()){"lost": func(func()) {}, "committed": func(propose func()) { propose() }} {
		t.Run(name, func(t *testing.T) {
			voter.next = fault
			m := mustCreateMachine(t, s, name)
			voter.next = fault
			updated, err := addCPU(m.GetMeta().GetId())
			if err != nil {
				t.Fatal(err)
			}
			now, err := s.Machines.ByName(t.Context(), name)
			if err != nil || now.GetSpec().GetCpus() != 2 || now.GetMeta().GetRevision() != updated.GetMeta().GetRevision() {
				t.Fatalf("stored %v, returned %v: %v", now, updated, err)
			}
			voter.next = fault
			if err := s.Machines.Delete(t.Context(), now); err != nil {
				t.Error(err)
			}
		})
	}
	t.Run("refused during an election", func(t *testing.T) {
		m := mustCreateMachine(t, s, "elected")
		voter.refusals = []error{rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCLeaderChanged}
		if _, err := addCPU(m.GetMeta().GetId()); err != nil {
			t.Error(err)
		}
		voter.refusals = nil
	})
	t.Run("lost and overtaken", func(t *testing.T) {
		id := mustCreateMachine(t, s, "overtaken").GetMeta().GetId()
		voter.next = func(func()) {
			for range 2 {
				_, _ = s.Machines.Update(t.Context(), id, func(m *catalogv1.Machine) error {
					m.Spec.Cpus += 10
					return nil
				})
			}
		}
		if m, err := addCPU(id); err != nil || m.GetSpec().GetCpus() != 22 {
			t.Errorf("got %v, %v; want each of the three increments once", m, err)
		}
	})
	t.Run("created and overwritten", func(t *testing.T) {
		voter.next = func(propose func()) {
			propose()
			m, _ := s.Machines.ByName(t.Context(), "new")
			_, _ = addCPU(m.GetMeta().GetId())
		}
		if err := s.Machines.Delete(t.Context(), mustCreateMachine(t, s, "new")); !errors.Is(err, catalog.ErrConflict) {
			t.Errorf("deleting the first version returned %v, want a conflict", err)
		}
	})
	t.Run("committed and deleted", func(t *testing.T) {
		id := mustCreateMachine(t, s, "gone").GetMeta().GetId()
		voter.next = func(propose func()) {
			propose()
			m, _ := s.Machines.Get(t.Context(), id)
			_ = s.Machines.Delete(t.Context(), m)
		}
		if _, err := addCPU(id); !errors.Is(err, catalog.ErrIndeterminate) {
			t.Errorf("got %v", err)
		}
	})
	t.Run("committed and overwritten", func(t *testing.T) {
		id := mustCreateMachine(t, s, "busy").GetMeta().GetId()
		voter.next = func(propose func()) {
			propose()
			_, _ = addCPU(id)
		}
		if m, err := addCPU(id); err != nil || m.GetSpec().GetCpus() != 2 {
			t.Errorf("got %v, %v; want the first increment", m, err)
		}
		if now, err := s.Machines.Get(t.Context(), id); err != nil || now.GetSpec().GetCpus() != 3 {
			t.Errorf("two increments made %v: %v", now, err)
		}
	})
}
