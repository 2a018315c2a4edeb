package maintenance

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
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// recountEvery is how often what programs keep is counted anew.
const recountEvery = time.Hour

// keysMaintenance is for the programs' etcd.
func (r *Runner) keysMaintenance(p *etcd.Session, view *catalog.View) upkept {
	return upkept{
		what: "the programs' keys", view: view, quota: etcd.AppQuota,
		client: func() *clientv3.Client { return p.Apps.Current() },
		full: func(e *etcd.Server, _ *catalog.State) bool {
			res, err := e.Embedded.Server.KV().Range(context.Background(), []byte(appetcd.FullKey), nil, mvcc.RangeOptions{})
			return err == nil && len(res.KVs) > 0
		},
		mark: func(ctx context.Context, full bool, why string) error {
			if err := appetcd.SetFull(ctx, p.Apps.Current(), full); err != nil {
				return err
			}
			if !full {
				return tellRoom(ctx, p, argonv1.Severity_SEVERITY_INFO, "keys-have-room", "programs may keep more again")
			}
			return tellRoom(ctx, p, argonv1.Severity_SEVERITY_ERROR, "keys-full", "programs can't keep more until there is room: "+why)
		},
		sweep: func(ctx context.Context, st *catalog.State) error {
			return appetcd.Sweep(ctx, p.Apps.Current(), func(ctx context.Context, id string) (bool, error) {
				if st.Apps.Get(id) != nil {
					return true, nil
				}
				_, err := p.Store.Apps.Get(ctx, id) // this server may not have heard of it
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
func (r *Runner) accountKeys(ctx context.Context) {
	trouble := loop.ErrorLog{Log: r.Log, Message: "what programs keep can't be counted; trying again"}
	for ctx.Err() == nil {
		if e := r.Apps.Leading(); e != nil {
			trouble.Report(ctx, r.accountWhile(ctx, e))
		}
		_ = backoff.Sleep(ctx, backoff.OnBeat(Interval))
	}
}

// accountWhile counts until another member leads.
func (r *Runner) accountWhile(ctx context.Context, e *etcd.Server) error {
	leads, cancel := context.WithTimeout(ctx, recountEvery)
	defer cancel()
	var looking sync.WaitGroup
	defer looking.Wait()
	defer cancel()
	looking.Go(func() {
		defer cancel()
		for r.Apps.Leading() == e && backoff.Sleep(leads, backoff.OnBeat(Interval)) == nil {
		}
	})
	client := v3client.New(e.Embedded.Server)
	err := appetcd.Account(leads, client, appetcd.AppQuota)
	if closing := client.Close(); !errors.Is(closing, context.Canceled) {
		err = errors.Join(err, closing)
	}
	if leads.Err() != nil {
		return nil
	}
	return err
}
