package appetcd

import (
	"slices"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// leaseBits is the number of low bits of a lease ID that an app can choose and see. The upper bits
// hold the app's number, so that no app can refer to another app's lease.
const leaseBits = 40

// Space is an isolated partition of one app's keys. Its methods translate keys and lease IDs
// between the form that the app uses and the form that is stored in the shared etcd. They modify
// the messages in place.
type Space struct {
	etcd *clientv3.Client
	// prefix is the prefix of the space's keys in the shared etcd, and end is the first key after
	// that range.
	prefix, end []byte
	// leaseBase is the app's numeric ID, shifted into the upper bits of a lease ID.
	leaseBase int64
	// quotaChecks are the comparisons that must succeed for a put to be allowed.
	quotaChecks []*etcdserverpb.Compare
	budget      *budget
	// essential exempts this key partition from the limits on etcd leases. It is set for the
	// partition that holds the key that marks the instance as a live member of its app.
	essential bool
	// maxKeyBytes is the maximum length of a key that may be written. Zero means no limit.
	maxKeyBytes int
}

// WithKeyLimit returns a Space for the same keys that refuses to write any key longer than n bytes.
// Longer keys that already exist can still be read and deleted.
func (s *Space) WithKeyLimit(n int) *Space {
	same := *s
	same.maxKeyBytes = n
	return &same
}

func (s *Space) key(inside []byte) []byte { return slices.Concat(s.prefix, inside) }

// interval converts an app's key range to the corresponding range in the shared etcd. If the "end"
// argument is "\x00", the range covers all keys starting at the "key" argument.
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

// lease translates an app's lease ID to the shared etcd. The ID 0 means no lease.
func (s *Space) lease(inside int64) (int64, error) {
	if inside == 0 {
		return 0, nil
	}
	if inside < 0 || inside >= 1<<leaseBits {
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	return s.leaseBase | inside, nil
}

func localLeaseID(outside int64) int64 { return outside & (1<<leaseBits - 1) }

// localize converts key-value pairs from their form in the shared etcd to the form that the app
// sees. It skips nil entries.
func (s *Space) localize(kvs ...*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if kv != nil {
			kv.Key, kv.Lease = kv.Key[len(s.prefix):], localLeaseID(kv.Lease)
		}
	}
}
