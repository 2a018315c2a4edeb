package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/maintenance"
)

const mib = 1 << 20

// randomCloudInit returns n bytes of incompressible user data.
func randomCloudInit(n int) *argonv1.CloudInit {
	b := make([]byte, n)
	_, _ = rand.Read(b)
	return &argonv1.CloudInit{UserData: b}
}

// createMachine creates a machine with n bytes of user data.
func (s *testServer) createMachine(name string, n int) (*catalogv1.Machine, error) {
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Name: name}, Spec: &argonv1.MachineSpec{CloudInit: randomCloudInit(n)}}
	return m, s.member.Store().Machines.Create(s.w.t.Context(), m)
}

// repeat sends a request to etcd until the connection lasts for its reply, as the catalog does. Large requests can
// make a busy server look hung.
func (s *testServer) repeat(op clientv3.Op) (clientv3.OpResponse, error) {
	ctx, cancel := context.WithTimeout(s.w.t.Context(), timeout)
	defer cancel()
	for {
		if res, err := s.member.Client().Do(ctx, op); !errors.Is(err, rpctypes.ErrStopped) {
			return res, err
		}
	}
}

// putFiller writes n bytes to the filler key with the number i, which is outside the catalog's records.
func (s *testServer) putFiller(i, n int) error {
	_, err := s.repeat(clientv3.OpPut(fmt.Sprint("/elsewhere/", i), string(randomCloudInit(n).GetUserData())))
	return err
}

// deleteFiller deletes all filler keys, and returns etcd's revision.
func (s *testServer) deleteFiller() int64 {
	res, err := s.repeat(clientv3.OpDelete("/elsewhere/", clientv3.WithPrefix()))
	mustSucceed(s.w.t, err)
	return res.Del().Header.Revision
}

// TestCatalogQuota checks three properties of the catalog's quota. Repeated updates of one record
// never fill the catalog. At 90% of the quota, new records are rejected but other writes continue.
// Deleting records frees space.
func TestCatalogQuota(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.quota = 24 * mib
	s := w.first()
	store, ctx := s.member.Store(), t.Context()
	pace := func() { time.Sleep(maintenance.Interval / 50) } // A catalog this small could fill up between two maintenance passes.
	m, err := s.createMachine("changed", 60_000)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 1000 { // This writes more than etcd's own quota.
		was, err := store.Machines.Get(ctx, m.GetMeta().GetId())
		if err == nil {
			next := proto.CloneOf(was)
			next.Spec.CloudInit = randomCloudInit(60_000)
			err = store.Txn().PutMachine(next, was).Commit(ctx)
		}
		if err != nil {
			t.Fatalf("update %d: %v", i, err)
		}
		pace()
	}
	var made []*catalogv1.Machine
	for err == nil {
		var m *catalogv1.Machine
		if m, err = s.createMachine(fmt.Sprint("m", len(made)), 60_000); err == nil {
			made = append(made, m)
		}
		if len(made)*60_000 > 2*int(w.quota) {
			t.Fatal("no create was rejected")
		}
		pace()
	}
	if !errors.Is(err, catalog.ErrFull) {
		t.Fatalf("machine %d: %v", len(made), err)
	}
	if load, err := s.member.Maintenance.CatalogLoad(ctx); err != nil || load.GetUsedBytes() < load.GetQuotaBytes()/2 {
		t.Errorf("catalog reported full at %v, %v", load, err)
	}
	s.checkWritable()
	for _, m := range made[:len(made)/2] {
		if _, err := store.Machines.Update(ctx, m.GetMeta().GetId(), func(m *catalogv1.Machine) error {
			m.Run.Desired = argonv1.DesiredState_DESIRED_STATE_REMOVED
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		if m, err = store.Machines.Get(ctx, m.GetMeta().GetId()); err != nil {
			t.Fatal(err)
		}
		if err := store.Machines.Delete(ctx, m); err != nil {
			t.Fatal(err)
		}
	}
	w.until("free space in the catalog", func() error {
		_, err := s.createMachine("again", 60_000)
		return err
	})
	// Wait for the "catalog-space-recovered" event, which is written only after the space has
	// become available.
	w.until("both events", func() error {
		list, err := store.Events.List(ctx, 2, catalog.EventFilter{Kind: "catalog"})
		if err == nil && (len(list) != 2 || list[0].GetReason() != "catalog-full" || list[1].GetReason() != "catalog-space-recovered") {
			err = fmt.Errorf("got events %v", list)
		}
		return err
	})
}

// TestFullEtcdRecovers fills etcd until it runs out of space, and then deletes the data. etcd must
// automatically accept writes again.
func TestFullEtcdRecovers(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.quota = 4 * mib
	s := w.first()
	var err error
	for i := 0; err == nil; i++ {
		err = s.putFiller(i, 500_000)
	}
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatal(err)
	}
	s.deleteFiller()
	s.checkWritable()
	w.until("a successful create", func() error {
		_, err := s.createMachine("new", 60_000)
		return err
	})
}

// TestQuietCatalogRecovers checks that deleting from a full catalog frees space even if no write
// follows.
func TestQuietCatalogRecovers(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.quota = 4 * mib
	s := w.first()
	ctx := t.Context()
	// The values are small because each commit copies the pages that it changes. With large values
	// and frequent commits, the file reaches etcd's hard limit before the catalog is marked as full.
	for i := range 200 {
		mustSucceed(t, s.putFiller(i, 20_000))
	}
	waitForEvent := func(reason string) {
		w.until(reason, func() error {
			list, err := s.member.Store().Events.List(ctx, 1, catalog.EventFilter{Kind: "catalog"})
			if err == nil && (len(list) == 0 || list[0].GetReason() != reason) {
				err = fmt.Errorf("the last event is %v", list)
			}
			return err
		})
	}
	waitForEvent("catalog-full")
	s.deleteFiller()
	waitForEvent("catalog-space-recovered")
}

// TestDefragmentation checks that the voters defragment their etcd databases one at a time, and
// that the etcd leader goes last. The catalog must stay available throughout, and no server may
// lose its lease.
func TestDefragmentation(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.quota = 100 * mib
	a := w.first()
	b, c := w.join(), w.join()
	w.waitVoters(a, a, b, c)
	ctx := t.Context()
	for i := range 60 {
		mustSucceed(t, a.putFiller(i, mib))
	}
	if _, err := a.member.Client().Compact(ctx, a.deleteFiller(), clientv3.WithCompactPhysical()); err != nil {
		t.Fatal(err)
	}
	leases := map[*testServer]clientv3.LeaseID{}
	for _, s := range w.all {
		w.until("a lease", func() error {
			if leases[s] = s.member.Lease.ID(); leases[s] == clientv3.NoLease {
				return errNotYet
			}
			return nil
		})
	}
	passes := map[*testServer]func(context.Context) error{}
	w.until("defragmented databases", func() error {
		large := 0
		a.checkWritable() // etcd counts pages as free only after a later write.
		for _, s := range w.all {
			if e := s.member.catalogEtcd.Leading(); e != nil {
				if passes[s] == nil {
					passes[s] = s.member.Maintenance.FullCatalogPass(s.member.session, s.view, e)
				}
				if err := passes[s](ctx); err != nil {
					return err
				}
			}
			if size := s.dbSize(); size > 10*mib {
				large++
			}
		}
		if large > 0 {
			return fmt.Errorf("%d databases are still large", large)
		}
		return nil
	})
	for _, s := range w.all {
		if now := s.member.Lease.ID(); now != leases[s] {
			t.Errorf("server %s has lost its lease", s.member.Name())
		}
		s.checkWritable()
	}
}

// dbSize returns the size of the server's etcd database file.
func (s *testServer) dbSize() (size int64) {
	s.member.catalogEtcd.Inspect(func(e *etcd.Server) { size = e.Embedded.Server.Backend().Size() })
	return size
}
