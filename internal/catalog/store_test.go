package catalog_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestSchema(t *testing.T) {
	s, cli := newStore(t)
	ctx := t.Context()
	if _, err := catalog.Open(ctx, cli); err != nil {
		t.Errorf("Open: %v", err)
	}
	if _, err := catalog.Create(ctx, cli, &argonv1.Cluster{}); !errors.Is(err, catalog.ErrExists) {
		t.Errorf("second Create: %v, want ErrExists", err)
	}
	if c, err := s.Cluster(ctx); err != nil || c.GetId() != "c" || c.GetSchemaVersion() != uint32(catalog.SchemaVersion) {
		t.Errorf("Cluster = %v, %v", c, err)
	}
	m := mustCreateMachine(t, s, "m")
	for _, tc := range []struct {
		version, says string
	}{
		{"9", "catalog: unsupported schema version: found 9, but this binary supports up to 8; install the newer argon on this server"},
		{"0", "catalog: unsupported schema version: found 0, but this binary requires 3; install the older argon on this server"},
		{"x", `catalog: unsupported schema version: "x" is not a number; restore a backup`},
	} {
		if _, err := cli.Put(ctx, "/argon/schema", tc.version); err != nil {
			t.Fatal(err)
		}
		if _, err := catalog.Open(ctx, cli); !errors.Is(err, catalog.ErrSchema) || err.Error() != tc.says {
			t.Errorf("Open of version %q: %v, want %s", tc.version, err, tc.says)
		}
		// A store that is already open can no longer write.
		if err := s.Machines.Put(ctx, m); !errors.Is(err, catalog.ErrSchema) || err.Error() != tc.says {
			t.Errorf("Put into version %q: %v, want %s", tc.version, err, tc.says)
		}
	}
	if _, err := cli.Delete(ctx, "/argon/", clientv3.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	if _, err := catalog.Open(ctx, cli); !errors.Is(err, catalog.ErrNoCluster) {
		t.Errorf("Open of an empty etcd: %v, want ErrNoCluster", err)
	}
	if err := s.Machines.Create(ctx, machine("n")); !errors.Is(err, catalog.ErrNoCluster) {
		t.Errorf("Create in an empty etcd: %v, want ErrNoCluster", err)
	}
	if _, err := s.Cluster(ctx); !errors.Is(err, catalog.ErrNoCluster) {
		t.Errorf("Cluster of an empty etcd: %v, want ErrNoCluster", err)
	}
}

func TestSecrets(t *testing.T) {
	s, _ := newStore(t)
	ctx := t.Context()
	if _, err := s.GetSecret(ctx, "k"); !errors.Is(err, catalog.ErrNotFound) {
		t.Errorf("GetSecret of a missing secret: %v, want ErrNotFound", err)
	}
	if err := s.PutSecret(ctx, "k", []byte("v")); err != nil {
		t.Fatal(err)
	}
	if err := s.PutSecret(ctx, "k", []byte("w")); !errors.Is(err, catalog.ErrExists) {
		t.Errorf("second PutSecret: %v, want ErrExists", err)
	}
	if got, err := s.GetSecret(ctx, "k"); err != nil || string(got) != "v" {
		t.Errorf("GetSecret = %q, %v", got, err)
	}
}

func TestVolumeStatus(t *testing.T) {
	s, _ := newStore(t)
	v := runView(t, s)
	ctx := t.Context()
	show := func() *argonv1.PrimaryStatus { return synced(t, v).VolumeStatus.Get("v") }
	for _, condition := range []argonv1.VolumeCondition{argonv1.VolumeCondition_VOLUME_CONDITION_WAITING, argonv1.VolumeCondition_VOLUME_CONDITION_SERVING} {
		if err := s.PutVolumeStatus(ctx, &argonv1.PrimaryStatus{VolumeId: "v", Condition: condition}); err != nil {
			t.Fatal(err)
		}
		if got := show().GetCondition(); got != condition {
			t.Errorf("the view shows %q, want %q", got, condition)
		}
	}
	for range 2 { // deletion is idempotent
		if err := s.DeleteVolumeStatus(ctx, "v"); err != nil {
			t.Fatal(err)
		}
	}
	if got := show(); got != nil {
		t.Errorf("the view still shows %v", got)
	}
	if err := s.PutVolumeStatus(ctx, &argonv1.PrimaryStatus{}); err == nil {
		t.Error("status without a volume ID was accepted")
	}
}

func TestUsage(t *testing.T) {
	s, _ := newStore(t)
	v := runView(t, s)
	ctx := t.Context()
	if err := s.PutUsage(ctx, &argonv1.Usage{ServerId: "s", ImagesBytes: 7}); err != nil {
		t.Fatal(err)
	}
	if got := synced(t, v).Usage.Get("s").GetImagesBytes(); got != 7 {
		t.Errorf("the view shows %d, want 7", got)
	}
	if err := s.DeleteUsage(ctx, "s"); err != nil {
		t.Fatal(err)
	}
	if got := synced(t, v).Usage.Len(); got != 0 {
		t.Errorf("the view still shows %d", got)
	}
}

func TestLeases(t *testing.T) {
	s, cli := newStore(t)
	v := runView(t, s)
	ctx := t.Context()
	grant := func() clientv3.LeaseID {
		lease, err := cli.Grant(ctx, 60)
		if err != nil {
			t.Fatal(err)
		}
		return lease.ID
	}
	put := func(id clientv3.LeaseID, run string) {
		if err := s.PutLease(ctx, id, 0, &argonv1.Lease{ServerId: "a", RunId: run}); err != nil {
			t.Fatal(err)
		}
		if got := synced(t, v).Leases.Get("a"); got.GetRunId() != run {
			t.Errorf("the view shows the lease %v, want that of %s", got, run)
		}
	}
	end := func(id clientv3.LeaseID) {
		if _, err := cli.Revoke(ctx, id); err != nil {
			t.Fatal(err)
		}
	}
	first, second := grant(), grant()
	put(first, "first")
	put(second, "second")
	end(first)
	if synced(t, v).Leases.Get("a") == nil {
		t.Error("revoking the old run's lease deleted the new run's record")
	}
	end(second)
	if got := synced(t, v).Leases.Get("a"); got != nil {
		t.Errorf("view shows %v after the lease was revoked", got)
	}
	if err := s.PutLease(ctx, second, 0, &argonv1.Lease{ServerId: "a"}); !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		t.Errorf("PutLease with a revoked lease: %v, want ErrLeaseNotFound", err)
	}
}

func TestUnavailable(t *testing.T) {
	for _, tc := range []struct {
		err  error
		want bool
	}{
		{context.DeadlineExceeded, true},
		{rpctypes.ErrNoLeader, true},
		{rpctypes.ErrTimeout, true},
		{rpctypes.ErrTimeoutDueToLeaderFail, true},
		{status.Error(codes.Unavailable, "connection refused"), true},
		{nil, false},
		{context.Canceled, false},
		{rpctypes.ErrCompacted, false},
		{catalog.ErrConflict, false},
		{errors.New("other"), false},
	} {
		if got := catalog.Unavailable(fmt.Errorf("wrapped: %w", tc.err)); got != tc.want {
			t.Errorf("Unavailable(%v) = %v", tc.err, got)
		}
	}
}

// While etcd is down, requests fail promptly with an Unavailable error. They succeed again once it
// returns.
func TestEtcdUnavailable(t *testing.T) {
	etcd, cli := catalogtest.StartEtcd(t)
	s := create(t, cli)
	m := mustCreateMachine(t, s, "m")
	etcd.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := s.Machines.Get(ctx, m.GetMeta().GetId()); !catalog.Unavailable(err) {
		t.Errorf("Get without etcd: %v, want an Unavailable error", err)
	}
	if err := s.Machines.Put(ctx, m); !catalog.Unavailable(err) {
		t.Errorf("Put without etcd: %v, want an Unavailable error", err)
	}
	etcd.Start()
	if err := s.Machines.Put(t.Context(), m); err != nil {
		t.Errorf("Put with etcd back: %v", err)
	}
}

// Concurrent changes to the cluster record do not overwrite each other.
func TestChangeCluster(t *testing.T) {
	s, _ := newStore(t)
	interfered := false
	c, err := s.ChangeCluster(t.Context(), func(c *argonv1.Cluster) {
		if !interfered {
			interfered = true
			_, err := s.ChangeCluster(t.Context(), func(c *argonv1.Cluster) { c.Settings = &argonv1.Settings{Lease: durationpb.New(5 * time.Second)} })
			if err != nil {
				t.Error(err)
			}
		}
		c.Name = "office"
	})
	if err != nil || c.GetName() != "office" || c.GetSettings().GetLease().GetSeconds() != 5 || c.GetId() != "c" {
		t.Errorf("%v, %v", c, err)
	}
	if is, err := s.Cluster(t.Context()); err != nil || is.GetName() != "office" || is.GetSettings().GetLease().GetSeconds() != 5 {
		t.Errorf("read again: %v, %v", is, err)
	}
}

// A write that timed out can arrive after its retry, which has used a new lease.
func TestLateLeaseRecordIsRejected(t *testing.T) {
	s, cli := newStore(t)
	var leases [2]*clientv3.LeaseGrantResponse
	for i := range leases {
		var err error
		if leases[i], err = cli.Grant(t.Context(), 60); err != nil {
			t.Fatal(err)
		}
	}
	put := func(l *clientv3.LeaseGrantResponse) error {
		return s.PutLease(t.Context(), l.ID, l.GetRevision(), &argonv1.Lease{ServerId: "a"})
	}
	if err := put(leases[1]); err != nil {
		t.Fatal(err)
	}
	if err := put(leases[0]); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("late PutLease = %v, want ErrConflict", err)
	}
	if id, err := s.LeaseID(t.Context(), "a"); id != leases[1].ID || err != nil {
		t.Errorf("LeaseID() = %v, %v; want the retry's lease %v", id, err, leases[1].ID)
	}
}
