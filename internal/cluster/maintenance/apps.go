package maintenance

import (
	"context"
	"errors"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// recountInterval is how often each app's storage usage in the app etcd is recomputed from scratch.
const recountInterval = time.Hour

// appEtcdTarget describes the app etcd to the loop that compacts and defragments it.
func (r *Runner) appEtcdTarget(p *etcd.Session, view *catalog.View) etcdTarget {
	return etcdTarget{
		name: "the app etcd", view: view, quota: etcd.AppQuota,
		client: p.Apps.Current,
		full: func(e *etcd.Server, _ *catalog.State) bool {
			res, err := e.Client.Get(context.Background(), appetcd.FullKey, clientv3.WithSerializable())
			return err == nil && len(res.Kvs) > 0
		},
		mark: func(ctx context.Context, full bool, why string) error {
			if err := appetcd.SetFull(ctx, p.Apps.Current(), full); err != nil {
				return err
			}
			if !full {
				return appendQuotaEvent(ctx, p, argonv1.Severity_SEVERITY_INFO, "app-etcd-space-recovered",
					"the app etcd accepts writes again")
			}
			return appendQuotaEvent(ctx, p, argonv1.Severity_SEVERITY_ERROR, "app-etcd-full",
				"the app etcd is full and rejects puts until space is freed: "+why)
		},
		sweep: func(ctx context.Context, st *catalog.State) error {
			return appetcd.Sweep(ctx, p.Apps.Current(), func(ctx context.Context, id string) (bool, error) {
				if st.Apps.Get(id) != nil || record.PredatesRecovery(st.Cluster, id) {
					return true, nil
				}
				_, err := p.Store.Apps.Get(ctx, id) // This server's view may not have the app yet.
				if errors.Is(err, catalog.ErrNotFound) {
					return false, nil
				}
				return true, err
			})
		},
	}
}

// enforceAppQuotas enforces each app's quota while this server's member is the leader of the app
// etcd.
func (r *Runner) enforceAppQuotas(ctx context.Context) {
	errLog := loop.ErrorLog{Log: r.Log, Message: "failed to enforce app quotas; retrying"}
	for ctx.Err() == nil {
		if e := r.Apps.Leading(); e != nil {
			errLog.Report(ctx, r.enforceWhileLeader(ctx, e))
		}
		_ = backoff.Sleep(ctx, backoff.UntilNextTick(Interval))
	}
}

// enforceWhileLeader enforces the apps' storage quotas. It returns when another etcd member becomes
// the leader, or when the apps' usage is due to be recomputed from scratch.
func (r *Runner) enforceWhileLeader(ctx context.Context, e *etcd.Server) error {
	leads, cancel := context.WithTimeout(ctx, recountInterval)
	var looking sync.WaitGroup
	defer looking.Wait()
	defer cancel()
	looking.Go(func() {
		defer cancel()
		for r.Apps.Leading() == e && backoff.Sleep(leads, backoff.UntilNextTick(Interval)) == nil {
		}
	})
	err := appetcd.EnforceQuota(leads, e.Client, appetcd.AppQuota)
	if leads.Err() != nil || r.Apps.Leading() != e {
		return nil
	}
	return err
}
