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
	lastNumber   = "apps"
	numberPrefix = "app/"
	dataPrefix   = "data/"
	// FullKey is there while nobody may put anything more.
	FullKey       = "full"
	fullKeyPrefix = "full/"
	// maxNumber is what is left of a lease's id, which is positive.
	maxNumber = 1<<(63-leaseBits) - 1
)

// App is one container's handle on the data of its program. All spaces of a Program share the
// limits of that container.
type App struct {
	etcd   *clientv3.Client
	id     string
	number int64
	budget *budget
}

// Open finds a program in the shared etcd, or makes it known there.
func Open(ctx context.Context, etcd *clientv3.Client, appID string) (*App, error) {
	if appID == "" || strings.Contains(appID, "/") {
		return nil, fmt.Errorf("program %q: that is no id", appID)
	}
	p := &App{etcd: etcd, id: appID, budget: newBudget()}
	for p.number == 0 {
		if err := p.enter(ctx); err != nil {
			return nil, fmt.Errorf("find what program %s keeps: %w", appID, err)
		}
	}
	return p, nil
}

// enter reads the program's number, or takes one, unless another one is faster.
func (p *App) enter(ctx context.Context) error {
	own := numberPrefix + p.id
	res, err := p.etcd.Txn(ctx).Then(clientv3.OpGet(own), clientv3.OpGet(lastNumber)).Commit()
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
		return errors.New("there have been too many programs: their numbers are used up")
	}
	_, err = clientv3.RetryKVClient(p.etcd).Txn(ctx, registration(p.id, next), grpc.WaitForReady(true))
	return clientv3.ContextError(ctx, err) // the next round reads what counts
}

// registration is the transaction that gives a program a number. It succeeds only if the program
// has none and the number is the next one, which Scope relies on.
func registration(appID string, number int64) *etcdserverpb.TxnRequest {
	isNext := absent(lastNumber)
	if number > 1 {
		previous := &etcdserverpb.Compare_Value{Value: strconv.AppendInt(nil, number-1, 10)}
		isNext = &etcdserverpb.Compare{Key: []byte(lastNumber), Target: etcdserverpb.Compare_VALUE, TargetUnion: previous}
	}
	txn := &etcdserverpb.TxnRequest{Compare: []*etcdserverpb.Compare{isNext, absent(numberPrefix + appID)}}
	for _, key := range []string{numberPrefix + appID, lastNumber} {
		put := &etcdserverpb.PutRequest{Key: []byte(key), Value: strconv.AppendInt(nil, number, 10)}
		txn.Success = append(txn.Success, &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: put}})
	}
	return txn
}

func parseNumber(b []byte) (int64, error) {
	n, err := strconv.ParseInt(string(b), 10, 64)
	if err != nil || n <= 0 || n > maxNumber {
		return 0, fmt.Errorf("a program's number is damaged: %q", b)
	}
	return n, nil
}

// Backlog returns the bytes that wait for the container to read them. The caller adds what it
// buffers. Above MaxBacklogBytes, requests fail and watches are canceled.
func (p *App) Backlog() *Gauge { return &p.budget.backlog }

// Space is a part of what the program keeps.
func (p *App) Space(name string) *Space {
	prefix := dataPrefix + p.id + "/" + name + "/"
	return &Space{
		etcd: p.etcd, budget: p.budget, prefix: []byte(prefix), end: []byte(clientv3.GetPrefixRangeEnd(prefix)), leases: p.number << leaseBits,
		room: []*etcdserverpb.Compare{absent(FullKey), absent(fullKeyPrefix + p.id)},
	}
}

// Always is the same space for what must go on when the program keeps as much as it may, and
// hardly takes room.
func (s *Space) Always() *Space {
	same := *s
	same.room, same.essential = nil, true
	return &same
}

func absent(key string) *etcdserverpb.Compare {
	return &etcdserverpb.Compare{Key: []byte(key), Target: etcdserverpb.Compare_CREATE, TargetUnion: &etcdserverpb.Compare_CreateRevision{}}
}

// Remove forgets a program and all that it kept. None of its copies may run.
func Remove(ctx context.Context, etcd *clientv3.Client, appID string) error {
	_, err := etcd.Txn(ctx).Then(
		clientv3.OpDelete(dataPrefix+appID+"/", clientv3.WithPrefix()),
		clientv3.OpDelete(numberPrefix+appID), clientv3.OpDelete(fullKeyPrefix+appID),
	).Commit()
	if err != nil {
		return fmt.Errorf("remove what program %s kept: %w", appID, err)
	}
	return nil
}

// Exist reports whether a program has stored any key without a lease. Keys with one, such as locks
// and presence records, end with their container anyway.
func Exist(ctx context.Context, etcd *clientv3.Client, appID string) (bool, error) {
	prefix := dataPrefix + appID + "/"
	allLeased := clientv3.Compare(clientv3.LeaseValue(prefix), "!=", clientv3.NoLease).WithPrefix()
	res, err := etcd.Txn(ctx).If(allLeased).Else(clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())).Commit()
	if err != nil {
		return false, fmt.Errorf("count the keys of program %s: %w", appID, err)
	}
	return !res.Succeeded && res.Responses[0].GetResponseRange().GetCount() > 0, nil
}
