package etcd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.etcd.io/etcd/server/v3/config"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"go.etcd.io/etcd/server/v3/features"
	"go.uber.org/zap"
)

// This file runs a single-member etcd without listeners, to read and write the catalog of a stopped
// cluster.

const (
	// standaloneStartTimeout is the time allowed for etcd to replay its log and elect itself.
	standaloneStartTimeout = time.Minute
	// These settings correspond to etcd's default configuration.
	standaloneTickMs, standaloneElectionTicks = 50, 10
	standaloneMaxRequestBytes                 = 1 << 20
	standaloneMaxFiles                        = 5
	// revisionBump is added to the etcd revision during a disaster recovery. Clients then cannot
	// mistake the recovered catalog for an older state of the original catalog.
	revisionBump = 1_000_000
)

// Standalone is a single-member etcd.
type Standalone struct {
	Server *etcdserver.EtcdServer
	Client *clientv3.Client
}

// StartStandalone starts a standalone etcd with the data in dir. If forced is set, all other
// members are removed, and entries that are not known to be committed are dropped.
func StartStandalone(ctx context.Context, dir, name, peer string, forced bool) (*Standalone, error) {
	peers, err := types.NewURLsMap(name + "=" + peer)
	if err != nil {
		return nil, fmt.Errorf("parse etcd peer URL: %w", err)
	}
	s, err := etcdserver.NewServer(config.ServerConfig{
		Name: name, DataDir: dir, PeerURLs: peers[name], ClientURLs: peers[name],
		InitialPeerURLsMap: peers, NewCluster: true, ForceNewCluster: forced,
		TickMs: standaloneTickMs, ElectionTicks: standaloneElectionTicks, InitialElectionTickAdvance: true,
		SnapshotCount: etcdSnapshotEntries, SnapshotCatchUpEntries: CatchUpEntries,
		MaxSnapFiles: standaloneMaxFiles, MaxWALFiles: standaloneMaxFiles,
		MaxTxnOps: maxTxnOps, MaxRequestBytes: standaloneMaxRequestBytes, MaxLearners: MaxLearners,
		// Recovery needs free space even if the cluster had exhausted its quota.
		QuotaBackendBytes:   2 * HardQuota(DefaultCatalogQuota),
		BackendFreelistType: bbolt.FreelistMapType,
		ServerFeatureGate:   features.NewDefaultServerFeatureGate(name, zap.NewNop()),
		Logger:              zap.NewNop(),
	})
	if err != nil {
		return nil, fmt.Errorf("start etcd in %s: %w", dir, err)
	}
	s.Start()
	ctx, cancel := context.WithTimeout(ctx, standaloneStartTimeout)
	defer cancel()
	select {
	case <-s.ReadyNotify():
		return &Standalone{Server: s, Client: v3client.New(s)}, nil
	case <-ctx.Done():
		s.HardStop()
		return nil, fmt.Errorf("start etcd in %s: %w", dir, ctx.Err())
	}
}

// Close closes the client and stops etcd.
func (e *Standalone) Close() error {
	err := e.Client.Close()
	e.Server.Stop()
	if errors.Is(err, context.Canceled) {
		err = nil
	}
	return err
}

// SaveSnapshot writes a snapshot of an etcd member to a new file. etcd appends its own checksum.
func SaveSnapshot(ctx context.Context, cli *clientv3.Client, path string) error {
	r, err := cli.Snapshot(ctx)
	if err != nil {
		return fmt.Errorf("save catalog snapshot: %w", err)
	}
	defer r.Close()
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("save catalog snapshot: %w", err)
	}
	_, err = io.Copy(f, r)
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("save catalog snapshot: %w", err)
	}
	return nil
}

// RestoreSnapshot creates the data directory of a single-member etcd from a snapshot. The new
// member's ID differs from those of all earlier members.
func RestoreSnapshot(file, dir, name, peer, incarnation string) error {
	err := snapshot.NewV3(zap.NewNop()).Restore(snapshot.RestoreConfig{
		SnapshotPath: file, Name: name, OutputDataDir: dir,
		PeerURLs: []string{peer}, InitialCluster: name + "=" + peer, InitialClusterToken: incarnation,
		RevisionBump: revisionBump, MarkCompacted: true,
	})
	if err != nil {
		return fmt.Errorf("restore catalog snapshot: %w", err)
	}
	return nil
}
