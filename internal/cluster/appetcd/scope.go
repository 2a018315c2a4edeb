package appetcd

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"google.golang.org/protobuf/proto"
)

// Scope is the part of the app etcd that a confined server may access: the keys and leases of the
// apps that are assigned to that server. It maps each app's ID to the number that identifies the
// app in etcd, or to 0 if the app has no number yet.
type Scope map[string]int64

// NumberOf returns the numeric ID that is registered for an app in etcd, or 0 if the app has none
// yet. An app's number never changes.
func NumberOf(ctx context.Context, store mvcc.ReadView, appID string) (int64, error) {
	res, err := store.Range(ctx, []byte(numberPrefix+appID), nil, mvcc.RangeOptions{})
	if err != nil {
		return 0, fmt.Errorf("look up the etcd key prefix of app %s: %w", appID, err)
	}
	if len(res.KVs) == 0 {
		return 0, nil
	}
	return parseNumber(res.KVs[0].Value)
}

// Check returns an error if an etcd API message refers to data outside the apps in s. It also
// rejects every type of message that apps do not need.
func (s Scope) Check(message any) (err error) {
	if txn, ok := message.(*etcdserverpb.TxnRequest); ok && s.isRegistration(txn) {
		return nil
	}
	walk(message, func(part any) {
		if err == nil && !s.allows(part) {
			err = fmt.Errorf("%T is outside the keys and leases of the apps assigned to the server", part)
		}
	})
	return err
}

func (s Scope) allows(part any) bool {
	switch r := part.(type) {
	case *etcdserverpb.TxnRequest, *etcdserverpb.LeaseLeasesRequest: // see walk and FilterLeases
		return true
	case *etcdserverpb.RangeRequest:
		return s.canRead(r.GetKey(), r.GetRangeEnd())
	case *etcdserverpb.Compare:
		return s.canRead(r.GetKey(), r.GetRangeEnd())
	case *etcdserverpb.PutRequest:
		return s.hasData(r.GetKey(), nil) && (r.GetLease() == 0 || s.hasLease(r.GetLease()))
	case *etcdserverpb.DeleteRangeRequest:
		return s.hasData(r.GetKey(), r.GetRangeEnd())
	case *etcdserverpb.LeaseGrantRequest:
		return s.hasLease(r.GetID())
	case *etcdserverpb.LeaseRevokeRequest:
		return s.hasLease(r.GetID())
	case *etcdserverpb.LeaseKeepAliveRequest:
		return s.hasLease(r.GetID())
	case *etcdserverpb.LeaseTimeToLiveRequest:
		return s.hasLease(r.GetID())
	case *etcdserverpb.WatchRequest:
		create := r.GetCreateRequest()
		return create == nil || s.hasData(create.GetKey(), create.GetRangeEnd())
	case *etcdserverpb.WatchResponse: // A watch is within one app, so checking one event is enough.
		return len(r.GetEvents()) == 0 || s.hasData(r.GetEvents()[0].GetKv().GetKey(), nil)
	}
	return false
}

// FilterLeases removes from a response all leases that do not belong to an app in s.
func (s Scope) FilterLeases(res *etcdserverpb.LeaseLeasesResponse) {
	res.Leases = slices.DeleteFunc(res.GetLeases(), func(l *etcdserverpb.LeaseStatus) bool { return !s.hasLease(l.GetID()) })
}

func (s Scope) has(appID string) bool {
	_, ok := s[appID]
	return ok
}

func (s Scope) hasLease(id int64) bool {
	for _, number := range s {
		if number != 0 && id>>leaseBits == number {
			return true
		}
	}
	return false
}

// hasData reports whether a key or key range lies entirely within the data of a single app in s.
func (s Scope) hasData(key, end []byte) bool {
	rest, isData := strings.CutPrefix(string(key), dataPrefix)
	id, _, complete := strings.Cut(rest, "/")
	if !isData || !complete || !s.has(id) {
		return false
	}
	prefix := dataPrefix + id + "/"
	return len(end) == 0 || bytes.HasPrefix(end, []byte(prefix)) || string(end) == clientv3.GetPrefixRangeEnd(prefix)
}

// canRead is like hasData, but also allows two kinds of bookkeeping keys. These are the app
// registration keys, which Open reads, and the over-quota markers, which every write checks.
func (s Scope) canRead(key, end []byte) bool {
	if s.hasData(key, end) {
		return true
	}
	name := string(key)
	directory, id, _ := strings.Cut(name, "/")
	ofApp := (directory+"/" == numberPrefix || directory+"/" == fullKeyPrefix) && s.has(id)
	return len(end) == 0 && (name == lastNumberKey || name == FullKey || ofApp)
}

// isRegistration reports whether txn is exactly the transaction that assigns a numeric ID to one of
// the apps in s. That transaction's comparisons ensure that the number is unused.
func (s Scope) isRegistration(txn *etcdserverpb.TxnRequest) bool {
	if len(txn.GetSuccess()) == 0 {
		return false
	}
	put := txn.GetSuccess()[0].GetRequestPut()
	id, ok := strings.CutPrefix(string(put.GetKey()), numberPrefix)
	if !ok || !s.has(id) {
		return false
	}
	number, err := parseNumber(put.GetValue())
	return err == nil && proto.Equal(txn, registration(id, number))
}
