package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// recountEvery is how often what programs keep is counted anew.
const recountEvery = time.Hour

// keysMaintenance is for the programs' etcd.
func (m *Member) keysMaintenance(p *parts, view *catalog.View) upkept {
	return upkept{
		what: "the programs' keys", view: view, quota: keysQuota,
		client: func() *clientv3.Client { return p.keys.now() },
		full: func(e *etcdServer, _ *catalog.State) bool {
			res, err := e.etcd.Server.KV().Range(context.Background(), []byte(appetcd.FullKey), nil, mvcc.RangeOptions{})
			return err == nil && len(res.KVs) > 0
		},
		mark: func(ctx context.Context, full bool, why string) error {
			if err := appetcd.SetFull(ctx, p.keys.now(), full); err != nil {
				return err
			}
			if !full {
				return p.tellRoom(ctx, argonv1.Severity_SEVERITY_INFO, "keys-have-room", "programs may keep more again")
			}
			return p.tellRoom(ctx, argonv1.Severity_SEVERITY_ERROR, "keys-full", "programs can't keep more until there is room: "+why)
		},
		sweep: func(ctx context.Context, st *catalog.State) error {
			return appetcd.Sweep(ctx, p.keys.now(), func(ctx context.Context, id string) (bool, error) {
				if st.Apps.Get(id) != nil {
					return true, nil
				}
				_, err := p.store.Apps.Get(ctx, id) // this server may not have heard of it
				if errors.Is(err, catalog.ErrNotFound) {
					return false, nil
				}
				return true, err
			})
		},
	}
}

// accountKeys holds each program to its quota, while this server's member of the programs'
// etcd leads.
func (m *Member) accountKeys(ctx context.Context) {
	trouble := logLimiter{log: m.opts.Log, about: "what programs keep can't be counted; trying again"}
	for ctx.Err() == nil {
		if e := m.keys.leading(); e != nil {
			trouble.tell(ctx, m.accountWhile(ctx, e))
		}
		_ = backoff.Sleep(ctx, backoff.OnBeat(maintenanceTick))
	}
}

// accountWhile counts until another member leads.
func (m *Member) accountWhile(ctx context.Context, e *etcdServer) error {
	leads, cancel := context.WithTimeout(ctx, recountEvery)
	defer cancel()
	var looking sync.WaitGroup
	defer looking.Wait()
	defer cancel()
	looking.Go(func() {
		defer cancel()
		for m.keys.leading() == e && backoff.Sleep(leads, backoff.OnBeat(maintenanceTick)) == nil {
		}
	})
	client := v3client.New(e.etcd.Server)
	err := appetcd.Account(leads, client, appetcd.AppQuota)
	if closing := client.Close(); !errors.Is(closing, context.Canceled) {
		err = errors.Join(err, closing)
	}
	if leads.Err() != nil {
		return nil
	}
	return err
}

// HasKeys reports whether a program has stored any key. It does not start the programs' etcd.
func (m *Member) HasKeys(ctx context.Context, view *catalog.View, appID string) (bool, error) {
	if view.State().Cluster.GetAppEtcd() == nil {
		return false, nil
	}
	etcd, err := m.Keys(ctx, view)
	if err != nil {
		return false, err
	}
	return appetcd.Exist(ctx, etcd, appID)
}
