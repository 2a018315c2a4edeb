package appetcd

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestExistIgnoresLeasedKeys(t *testing.T) {
	etcd := catalogtest.Start(t)
	lease, err := etcd.Grant(t.Context(), 600)
	if err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		key   string
		lease clientv3.LeaseID
		want  bool
	}{
		{"other/keys/color", clientv3.NoLease, false},
		{"app/own/member/1", lease.ID, false},
		{"app/keys/color", clientv3.NoLease, true},
	} {
		if _, err := etcd.Put(t.Context(), dataPrefix+step.key, "x", clientv3.WithLease(step.lease)); err != nil {
			t.Fatal(err)
		}
		if got, err := Exist(t.Context(), etcd, "app"); err != nil || got != step.want {
			t.Errorf("after %s: got %v, %v", step.key, got, err)
		}
	}
}
