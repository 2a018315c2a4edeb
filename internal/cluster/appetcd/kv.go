package appetcd

import (
	"context"
	"errors"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// kvServer implements etcd's KV service for one partition of an app's keys (see Space).
type kvServer struct {
	etcdserverpb.UnimplementedKVServer
	*Space
	upstream etcdserverpb.KVClient
}

func (k *kvServer) Range(ctx context.Context, r *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	if err := k.translateRange(r); err != nil {
		return nil, err
	}
	res, err := k.upstream.Range(ctx, r)
	if err == nil {
		k.localize(res.Kvs...)
	}
	return res, err
}

func (k *kvServer) RangeStream(r *etcdserverpb.RangeRequest, to grpc.ServerStreamingServer[etcdserverpb.RangeStreamResponse]) error {
	if err := k.translateRange(r); err != nil {
		return err
	}
	release, err := k.budget.acquire(to.Context(), false)
	if err != nil {
		return err
	}
	defer release()
	from, err := k.upstream.RangeStream(to.Context(), r)
	if err != nil {
		return err
	}
	for {
		res, err := from.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		k.localize(res.GetRangeResponse().GetKvs()...)
		if err := to.Send(res); err != nil {
			return err
		}
	}
}

func (k *kvServer) Put(ctx context.Context, r *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	if err := k.translatePut(r); err != nil {
		return nil, err
	}
	op, header, err := k.applyWithinQuota(ctx, &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestPut{RequestPut: r}})
	if err != nil {
		return nil, err
	}
	res := op.GetResponsePut()
	res.Header = header
	k.localize(res.PrevKv)
	return res, nil
}

func (k *kvServer) DeleteRange(ctx context.Context, r *etcdserverpb.DeleteRangeRequest) (res *etcdserverpb.DeleteRangeResponse, err error) {
	if r.Key, r.RangeEnd, err = k.interval(r.Key, r.RangeEnd); err != nil {
		return nil, err
	}
	if res, err = k.upstream.DeleteRange(ctx, r); err == nil {
		k.localize(res.PrevKvs...)
	}
	return res, err
}

// Txn allows reads and deletes even if the app is over its quota.
func (k *kvServer) Txn(ctx context.Context, r *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	r, puts, err := k.translateTxn(r)
	if err != nil {
		return nil, err
	}
	var res *etcdserverpb.TxnResponse
	if puts {
		op, header, err := k.applyWithinQuota(ctx, &etcdserverpb.RequestOp{Request: &etcdserverpb.RequestOp_RequestTxn{RequestTxn: r}})
		if err != nil {
			return nil, err
		}
		res = op.GetResponseTxn()
		res.Header = header
	} else if res, err = k.upstream.Txn(ctx, r); err != nil {
		return nil, err
	}
	k.localizeTxn(res)
	return res, nil
}

// Compact reports success but does nothing. etcd's revision history is shared by all apps and is
// compacted automatically.
func (k *kvServer) Compact(ctx context.Context, r *etcdserverpb.CompactionRequest) (*etcdserverpb.CompactionResponse, error) {
	res, err := k.upstream.Range(ctx, &etcdserverpb.RangeRequest{Key: k.prefix})
	if err != nil {
		return nil, err
	}
	if r.Revision > res.Header.Revision {
		return nil, rpctypes.ErrGRPCFutureRev
	}
	return &etcdserverpb.CompactionResponse{Header: res.Header}, nil
}

// applyWithinQuota runs an operation that adds data, unless the app or the shared etcd is over its
// quota.
func (k *kvServer) applyWithinQuota(
	ctx context.Context, op *etcdserverpb.RequestOp,
) (*etcdserverpb.ResponseOp, *etcdserverpb.ResponseHeader, error) {
	res, err := k.upstream.Txn(ctx, &etcdserverpb.TxnRequest{Compare: k.quotaChecks, Success: []*etcdserverpb.RequestOp{op}})
	if err != nil {
		return nil, nil, err
	}
	if !res.Succeeded {
		return nil, nil, rpctypes.ErrGRPCNoSpace
	}
	return res.Responses[0], res.Header, nil
}

func (s *Space) translateRange(r *etcdserverpb.RangeRequest) (err error) {
	r.Key, r.RangeEnd, err = s.interval(r.Key, r.RangeEnd)
	return err
}

func (s *Space) translatePut(r *etcdserverpb.PutRequest) (err error) {
	if s.maxKeyBytes > 0 && len(r.Key) > s.maxKeyBytes {
		return status.Errorf(codes.InvalidArgument, "key is longer than %d bytes", s.maxKeyBytes)
	}
	if r.Key, _, err = s.interval(r.Key, nil); err != nil {
		return err
	}
	r.Lease, err = s.lease(r.Lease)
	return err
}

// translateTxn rewrites an app's transaction to use the corresponding keys in the shared etcd. It
// also reports whether the transaction contains a put.
func (s *Space) translateTxn(r *etcdserverpb.TxnRequest) (out *etcdserverpb.TxnRequest, puts bool, err error) {
	out = &etcdserverpb.TxnRequest{Success: r.Success, Failure: r.Failure}
	for _, c := range r.Compare {
		c, err := s.translateCompare(c)
		if err != nil {
			return nil, false, err
		}
		out.Compare = append(out.Compare, c)
	}
	for _, ops := range [][]*etcdserverpb.RequestOp{r.Success, r.Failure} {
		for _, op := range ops {
			one, err := s.translateOp(op)
			if err != nil {
				return nil, false, err
			}
			puts = puts || one
		}
	}
	return out, puts, nil
}

func (s *Space) translateOp(op *etcdserverpb.RequestOp) (puts bool, err error) {
	switch op := op.Request.(type) {
	case *etcdserverpb.RequestOp_RequestRange:
		return false, s.translateRange(op.RequestRange)
	case *etcdserverpb.RequestOp_RequestPut:
		return true, s.translatePut(op.RequestPut)
	case *etcdserverpb.RequestOp_RequestDeleteRange:
		r := op.RequestDeleteRange
		r.Key, r.RangeEnd, err = s.interval(r.Key, r.RangeEnd)
	case *etcdserverpb.RequestOp_RequestTxn:
		op.RequestTxn, puts, err = s.translateTxn(op.RequestTxn)
	}
	return puts, err
}

// translateCompare returns a copy of c that refers to the corresponding keys in the shared etcd. It
// must not modify c, because clients reuse their comparisons.
func (s *Space) translateCompare(c *etcdserverpb.Compare) (out *etcdserverpb.Compare, err error) {
	out = &etcdserverpb.Compare{Result: c.Result, Target: c.Target, TargetUnion: c.TargetUnion}
	if out.Key, out.RangeEnd, err = s.interval(c.Key, c.RangeEnd); err != nil {
		return nil, err
	}
	if of, ok := c.TargetUnion.(*etcdserverpb.Compare_Lease); ok {
		lease, err := s.lease(of.Lease)
		if err != nil {
			return nil, err
		}
		out.TargetUnion = &etcdserverpb.Compare_Lease{Lease: lease}
	}
	return out, nil
}

func (s *Space) localizeTxn(r *etcdserverpb.TxnResponse) {
	for _, op := range r.Responses {
		switch op := op.Response.(type) {
		case *etcdserverpb.ResponseOp_ResponseRange:
			s.localize(op.ResponseRange.Kvs...)
		case *etcdserverpb.ResponseOp_ResponsePut:
			s.localize(op.ResponsePut.PrevKv)
		case *etcdserverpb.ResponseOp_ResponseDeleteRange:
			s.localize(op.ResponseDeleteRange.PrevKvs...)
		case *etcdserverpb.ResponseOp_ResponseTxn:
			s.localizeTxn(op.ResponseTxn)
		}
	}
}
