package cluster

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
)

// A follower forwards a write to the etcd leader. If the leader fails instead of receiving it, the write must be
// repeated with the next leader.
func TestWriteSurvivesLostProposal(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	var follower *etcd.Server
	b.member.catalogEtcd.Inspect(func(e *etcd.Server) { follower = e })
	remote := clientv3.NewCtxClient(t.Context())
	conn, err := a.member.Client().Dial(follower.Embedded.Config().AdvertiseClientUrls[0].String())
	mustSucceed(t, err)
	defer conn.Close()
	remote.KV = clientv3.NewKVFromKVClient(etcdserverpb.NewKVClient(conn), remote)

	w.electEtcd(a)
	var writers sync.WaitGroup
	defer writers.Wait()
	stores := map[string]*catalog.Store{"local": follower.Local, "remote": catalog.NewStore(remote)}
	create := func(store *catalog.Store, name string) error {
		return store.Txn().CreateUnchecked(&catalogv1.Project{Meta: &argonv1.Meta{Name: name}}).Commit(t.Context())
	}
	var written atomic.Int32
	for round, lost := 0, false; !lost; round++ { // A writer that starts late misses the pause.
		before := written.Load()
		follower.Embedded.Server.PauseSending()
		for name, store := range stores {
			writers.Go(func() {
				if err := create(store, fmt.Sprint(name, round)); err != nil {
					t.Errorf("%s client: %v", name, err)
				}
				written.Add(1)
			})
		}
		time.Sleep(200 * time.Millisecond)
		follower.Embedded.Server.ResumeSending()
		mustSucceed(t, create(follower.Local, fmt.Sprint("later", round)))
		lost = written.Load() == before
	}
	w.electEtcd(c)
}

// If a disk hangs during a commit of etcd's database, reads block although Raft still works.
func TestReadSurvivesLockedDatabase(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	w.electEtcd(a)
	w.waitForLeader(a)
	var readers sync.Locker
	b.member.catalogEtcd.Inspect(func(e *etcd.Server) { readers = e.Embedded.Server.Backend().ReadTx().(sync.Locker) })
	readers.Lock()
	defer readers.Unlock()
	for range 10 { // The client uses the voters in rotation.
		_, err := a.member.Store().Revision(t.Context())
		mustSucceed(t, err)
	}
}
