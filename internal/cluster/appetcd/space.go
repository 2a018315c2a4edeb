package appetcd

import (
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// leaseBits is how much of a lease's id is the program's to choose or to see. What is
// above is the program's number, so that no program can name the lease of another.
const leaseBits = 40

// Space is some of what one program keeps; whoever uses it sees nothing else. Its methods
// translate between the names and numbers inside and those of the shared etcd. They write
// to the messages they are given.
type Space struct {
	etcd *clientv3.Client
	// prefix is what its keys begin with outside, end the first name after all of them.
	prefix, end []byte
	// leases is the program's number, where it stands in the ids of its leases.
	leases int64
	// room are the conditions under which something may be put.
	room   []*etcdserverpb.Compare
	budget *budget
	// essential exempts the space from the limits on leases. It holds the copy's membership.
	essential bool
	// maxKeyBytes limits the keys that are written. Zero means no limit.
	maxKeyBytes int
}

// WithKeyLimit returns the same space, which refuses to write keys longer than n bytes. Longer
// keys that already exist can still be read and deleted.
func (s *Space) WithKeyLimit(n int) *Space {
	same := *s
	same.maxKeyBytes = n
	return &same
}

func (s *Space) key(inside []byte) []byte { return slices.Concat(s.prefix, inside) }

// interval translates the keys of a request, which may be all from one on.
func (s *Space) interval(key, end []byte) (outKey, outEnd []byte, err error) {
	if len(key) == 0 {
		return nil, nil, rpctypes.ErrGRPCEmptyKey
	}
	switch {
	case len(end) == 0:
		return s.key(key), nil, nil
	case len(end) == 1 && end[0] == 0:
		return s.key(key), s.end, nil
	}
	return s.key(key), s.key(end), nil
}

// lease translates an id; 0 is no lease.
func (s *Space) lease(inside int64) (int64, error) {
	if inside == 0 {
		return 0, nil
	}
	if inside < 0 || inside >= 1<<leaseBits {
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	return s.leases | inside, nil
}

func insideLease(outside int64) int64 { return outside & (1<<leaseBits - 1) }

// inside translates what was read; nil stays nil.
func (s *Space) inside(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			kv.Key, kv.Lease = kv.Key[len(s.prefix):], insideLease(kv.Lease)
		}
	}
}
