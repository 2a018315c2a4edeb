package cli

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/rpc"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// apiServer serves the real API over a real catalog. It runs no workloads and no controller. A stub
// marks pending volume operations as done in the catalog.
type apiServer struct {
	rpc.Local // nil: the tests use only the methods below

	t     *testing.T
	dir   string
	parts *resource.Env
}

func (s *apiServer) Env() *resource.Env { return s.parts }

func (s *apiServer) Condition() (argonv1.ClusterState, string) {
	return argonv1.ClusterState_CLUSTER_STATE_READY, ""
}

func (s *apiServer) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// argon runs a command that must succeed, and returns its output.
func (s *apiServer) argon(stdin string, args ...string) string {
	s.t.Helper()
	r := runArgon(s.dir, stdin, args...)
	if r.code != 0 {
		s.t.Fatalf("argon %v: %s", args, r.err)
	}
	return r.out
}

// state returns the current content of the catalog.
func (s *apiServer) state() *catalog.State {
	s.t.Helper()
	s.must(s.parts.View.Sync(s.t.Context()))
	return s.parts.View.State()
}

// unreachablePeers represents the other servers, which exist only in the catalog.
type unreachablePeers struct{ peer.Forwarder }

func (unreachablePeers) Peer(string) (peerv1connect.PeerServiceClient, error) {
	return nil, net.ErrClosed
}

func startAPIServer(t *testing.T) *apiServer {
	t.Helper()
	s, log := &apiServer{t: t}, slog.New(slog.DiscardHandler)
	_, etcd := catalogtest.StartEtcd(t)
	keys := &secret.Keys{Dir: t.TempDir(), Fetch: func(context.Context, string) ([]byte, error) { return nil, secret.ErrNoKey }}
	keyID, err := keys.Generate()
	s.must(err)
	store, err := catalog.Create(t.Context(), etcd, &argonv1.Cluster{Id: "C", Name: "test", SecretKeyId: keyID})
	s.must(err)
	view := catalog.NewView(store, log)
	images, err := image.NewStore(image.Options{Dir: filepath.Join(t.TempDir(), "images")})
	s.must(err)
	s.parts = &resource.Env{
		Hasher:   authn.NewHasher(),
		ServerID: "s1", Store: store, View: view, Ledgers: placement.NewLedgers(view), Images: images, Now: time.Now, Log: log,
		Lost: func() map[string]time.Time { return nil }, Peers: unreachablePeers{}, Secrets: keys,
	}
	s.dir, err = os.MkdirTemp("", "argon") // short enough for a socket's path
	s.must(err)
	t.Cleanup(func() { _ = os.RemoveAll(s.dir) })
	s.must(os.Mkdir(filepath.Join(s.dir, "run"), 0o700))
	l, err := net.Listen("unix", filepath.Join(s.dir, "run", "admin.sock"))
	s.must(err)
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{Handler: rpc.ForSocket(rpc.New(s, log).Handler()), Protocols: &protocols}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = view.Run(ctx) })
	t.Cleanup(func() { cancel(); _ = server.Close(); running.Wait() })
	s.addFixtures()
	s.state()
	running.Go(func() { s.completeVolumes(ctx) })
	running.Go(func() { _ = server.Serve(l) })
	return s
}

// addFixtures adds the test fixtures to the catalog: three servers that can run any workload, an
// image of each format, and secrets.
func (s *apiServer) addFixtures() {
	ctx, store := s.t.Context(), s.parts.Store
	meta := func(name string) *argonv1.Meta { return &argonv1.Meta{Id: "ID-" + name, Name: name} }
	var copies []*argonv1.ImageCopy
	for _, name := range []string{"s1", "s2", "s3"} {
		s.must(store.Servers.Create(ctx, &argonv1.Server{
			Meta: &argonv1.Meta{Id: name, Name: name, Labels: map[string]string{"key": "value"}}, Roles: record.AllRoles(), Address: "127.0.0.1", Zone: "sample",
			Capacity: &argonv1.Resources{Cpus: 64, MemoryBytes: 1 << 40, DiskBytes: 1 << 44, LargestFileBytes: 1 << 44},
			Disks:    []*argonv1.Disk{{Name: "main", Class: "sample", Encrypted: true}}, Bridges: []string{"br0", "sample"}, Nics: []*argonv1.HostNic{{Name: "eth0"}},
			Capabilities: []argonv1.Capability{record.CapNetworks, record.CapVLANs, record.CapContainers, record.CapTPM, record.CapNFSServer, record.CapNFSClient}, Encryption: &argonv1.Encryption{},
		}))
		s.must(store.PutLease(ctx, 0, 0, &argonv1.Lease{ServerId: name, Since: timestamppb.Now()}))
		copies = append(copies, &argonv1.ImageCopy{ServerId: name, Ready: true})
	}
	for name, format := range map[string]image.Format{
		"debian": image.QCOW2, "cd": image.ISO, "app": image.App, "app-disk": image.AppDisk, "root-disk": image.RootDisk,
		"kernel": image.Kernel, "initrd": image.Initrd,
	} {
		i := &catalogv1.Image{Meta: meta(name), SourceFormat: string(format), SizeBytes: 1 << 20, Copies: copies}
		if format == image.App {
			i.Copies = copies[:1] // there is no peer that could build a boot disk from it
		}
		s.must(store.Images.Create(ctx, i))
	}
	s.must(store.Txn().CreateUnchecked(&catalogv1.DevicePool{Meta: meta("sample"), Spec: &argonv1.DevicePoolSpec{PciIds: []string{"10de:2204"}}}).Commit(ctx))
	for _, name := range []string{"key", "cert"} {
		s.must(store.Secrets.Create(ctx, &catalogv1.Secret{Meta: meta(name), Values: []*argonv1.SecretValue{{Version: 7}}}))
	}
}

// completeVolumes simulates the pending operations on each volume in the catalog: creating
// replicas, taking snapshots and growing the volume.
func (s *apiServer) completeVolumes(ctx context.Context) {
	for ctx.Err() == nil {
		changed := s.parts.View.Changed()
		for old := range s.parts.View.State().Volumes.Values() {
			v := proto.CloneOf(old)
			v.SizeBytes = max(v.GetSizeBytes(), v.GetDesiredSizeBytes())
			var replicas []uint32
			for _, r := range v.GetReplicas() {
				r.State, replicas = argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, append(replicas, r.GetId())
			}
			for _, snapshot := range v.GetSnapshots() {
				snapshot.State, snapshot.ReplicaIds = argonv1.SnapshotState_SNAPSHOT_STATE_READY, replicas
			}
			if !proto.Equal(old, v) {
				_ = s.parts.Store.Txn().Put(v).Commit(ctx) // a conflict is followed by another pass
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// reset restores the catalog to the earlier state "keep" by deleting the records that the test has
// created since then.
func (s *apiServer) reset(keep *catalog.State) {
	s.t.Helper()
	for {
		st, txn := s.state(), s.parts.Store.Txn()
		n := deleteNew(txn, &st.FloatingIPs, &keep.FloatingIPs) + deleteNew(txn, &st.Firewall, &keep.Firewall) + deleteNew(txn, &st.DevicePools, &keep.DevicePools) +
			deleteNew(txn, &st.ExternalShares, &keep.ExternalShares) + deleteNew(txn, &st.Routes, &keep.Routes) + deleteNew(txn, &st.Domains, &keep.Domains) +
			deleteNew(txn, &st.BackupPolicies, &keep.BackupPolicies) + deleteNew(txn, &st.BackupTargets, &keep.BackupTargets) +
			deleteNew(txn, &st.Notifiers, &keep.Notifiers) + deleteNew(txn, &st.Apps, &keep.Apps) + deleteNew(txn, &st.Machines, &keep.Machines) +
			deleteNew(txn, &st.Volumes, &keep.Volumes) + deleteNew(txn, &st.Networks, &keep.Networks) + deleteNew(txn, &st.Users, &keep.Users) + deleteNew(txn, &st.Groups, &keep.Groups)
		// A project can be deleted only once it is empty.
		if n == 0 && deleteNew(txn, &st.Projects, &keep.Projects) == 0 {
			return
		}
		if err := txn.Commit(s.t.Context()); !errors.Is(err, catalog.ErrConflict) {
			s.must(err)
		}
	}
}

func deleteNew[R catalog.Record](txn *catalog.Txn, now, keep *catalog.Records[R]) (n int) {
	for id, r := range now.All() {
		if !keep.Has(id) {
			txn.Delete(r)
			n++
		}
	}
	return n
}
