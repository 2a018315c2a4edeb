package appetcd

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

const (
	lastNumberKey = "apps"
	numberPrefix  = "app/"
	dataPrefix    = "data/"
	// FullKey is an etcd key that exists only while puts are blocked for all apps.
	FullKey       = "full"
	fullKeyPrefix = "full/"
	// maxNumber is the largest number that can be assigned to an app. The number must fit in the
	// upper bits of a positive lease ID.
	maxNumber = 1<<(63-leaseBits) - 1
)

// App is one container's handle on its app's data in etcd. All key partitions (see Space) that are
// opened through an App share that container's resource limits.
type App struct {
	etcd   *clientv3.Client
	id     string
	number int64
	budget *budget
}

// Open looks up an app in the shared etcd, registering it if necessary.
func Open(ctx context.Context, etcd *clientv3.Client, appID string) (*App, error) {
	if appID == "" || strings.Contains(appID, "/") {
		return nil, fmt.Errorf("invalid app ID %q", appID)
	}
	p := &App{etcd: etcd, id: appID, budget: newBudget()}
	for p.number == 0 {
		if err := p.loadOrRegister(ctx); err != nil {
			return nil, fmt.Errorf("open key space of app %s: %w", appID, err)
		}
	}
	return p, nil
}

// loadOrRegister reads the numeric ID that is registered for the app in etcd. If the app has no
// numeric ID yet, loadOrRegister tries to register one. That attempt can fail if another
// registration happens concurrently.
func (p *App) loadOrRegister(ctx context.Context) error {
	own := numberPrefix + p.id
	res, err := p.etcd.Txn(ctx).Then(clientv3.OpGet(own), clientv3.OpGet(lastNumberKey)).Commit()
	if err != nil {
		return err
	}
	if kvs := res.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
		p.number, err = parseNumber(kvs[0].Value)
		return err
	}
	next := int64(1)
	if kvs := res.Responses[1].GetResponseRange().GetKvs(); len(kvs) > 0 {
		if next, err = parseNumber(kvs[0].Value); err != nil {
			return err
		}
		next++
	}
	if next > maxNumber {
		return errors.New("cannot create an etcd key space for a new app: all key space numbers are in use")
	}
	_, err = clientv3.RetryKVClient(p.etcd).Txn(ctx, registration(p.id, next), grpc.WaitForReady(true))
	return clientv3.ContextError(ctx, err) // The next call reads the result.
}

// registration returns the transaction that assigns a numeric ID to an app. The transaction
// succeeds only if the app has no number yet and the given number is the next in sequence. The
// access checks for confined servers (see Scope) rely on these two conditions.
func registration(appID string, number int64) *etcdserverpb.TxnRequest {
	isNext := absent(lastNumberKey)
	if number > 1 {
		previous := &etcdserverpb.Compare_Value{Value: strconv.AppendInt(nil, number-1, 10)}
		isNext = &etcdserverpb.Compare{Key: []byte(lastNumberKey), Target: etcdserverpb.Compare_VALUE, TargetUnion: previous}
	}
	txn := &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{isNext, absent(numberPrefix + appID)}}
	for _, key := range []string{numberPrefix + appID, lastNumberKey} {
		put := &etcdserverpb.PutRequest{Key: []byte(key), Value: strconv.AppendInt(nil, number, 10)}
		txn.Success = append(txn.Success, &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: put}})
	}
	return txn
}

func parseNumber(b []byte) (int64, error) {
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil || n <= 0 || n > maxNumber {
		return 0, fmt.Errorf("invalid stored key space number %q", b)
	}
	return n, nil
}

// Backlog returns the gauge that counts the response bytes that the container has not read yet. The
// caller must add any bytes that it buffers to the gauge. While the count exceeds MaxBacklogBytes,
// requests fail and watches are canceled.
func (p *App) Backlog() *Gauge { return &p.budget.backlog }

// Space returns the named partition of the app's keys.
func (p *App) Space(name string) *Space {
	prefix := dataPrefix + p.id + "/" + name + "/"
	return &Space{
		etcd: p.etcd, budget: p.budget, prefix: []byte(prefix), end: []byte(clientv3.GetPrefixRangeEnd(prefix)),
		leaseBase:   p.number << leaseBits,
		quotaChecks: []*etcdserverpb.Compare{absent(FullKey), absent(fullKeyPrefix + p.id)},
	}
}

// WithoutQuota returns a copy of s whose writes are exempt from storage quotas. It is for small
// writes that must succeed even when the app is over its quota.
func (s *Space) WithoutQuota() *Space {
	same := *s
	same.quotaChecks, same.essential = nil, true
	return &same
}

func absent(key string) *etcdserverpb.Compare {
	return &etcdserverpb.Compare{Key: []byte(key), Target: etcdserverpb.Compare_CREATE, TargetUnion: &etcdserverpb.Compare_CreateRevision{}}
}

// Remove deletes an app's registration and all its data. No instance of the app may be running.
func Remove(ctx context.Context, etcd *clientv3.Client, appID string) error {
	_, err := etcd.Txn(ctx).Then(
		clientv3.OpDelete(dataPrefix+appID+"/", clientv3.WithPrefix()),
		clientv3.OpDelete(numberPrefix+appID), clientv3.OpDelete(fullKeyPrefix+appID),
	).Commit()
	if err != nil {
		return fmt.Errorf("delete keys of app %s: %w", appID, err)
	}
	return nil
}

// Exist reports whether an app has stored any key that is not attached to an etcd lease. Keys with
// a lease, such as locks and presence records, are ignored because they expire when their container
// exits.
func Exist(ctx context.Context, etcd *clientv3.Client, appID string) (bool, error) {
	prefix := dataPrefix + appID + "/"
	allLeased := clientv3.Compare(clientv3.LeaseValue(prefix), "!=", clientv3.NoLease).WithPrefix()
	res, err := etcd.Txn(ctx).If(allLeased).Else(clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Commit()
	if err != nil {
		return false, fmt.Errorf("count keys of app %s: %w", appID, err)
	}
	return !res.Succeeded && res.Responses[0].GetResponseRange().GetCount() > 0, nil
}
