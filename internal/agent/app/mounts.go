package app

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/cephclient"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/share/hostmount"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephfs"
)

// cephTimeout bounds each Ceph command that precedes a mount. The agent retries a failed start.
const cephTimeout = time.Minute

// AddShares adds the shares that a starting instance mounts to its container's spec. dir is the
// instance's persistent directory on this server.
func AddShares(
	ctx context.Context, st *catalog.State, ceph *cephclient.Clients, m *catalogv1.Machine, dir string, to *container.Spec,
) (err error) {
	st = st.InProjectOf(m)
	if to.Shares, err = sharerecord.Mounts(st, m); err != nil {
		return err
	}
	gateway := sharerecord.NeedsOf(st, m).CephGateway
	if gateway {
		to.Shares = []share.Mount{{Name: m.GetMeta().GetName(), Path: share.SubvolumeDir}}
	}
	to.StorageNetwork = fmt.Sprintf("/proc/%d/ns/net", os.Getpid())
	stores := map[string]bool{}
	for i := range to.Shares {
		mount := &to.Shares[i]
		if mount.External != nil || !sharerecord.InCeph(st, mount.Name) {
			continue
		}
		if mount.Ceph, err = PrepareCephMount(ctx, st, ceph, *mount, sharerecord.CephHostname(m)); err != nil {
			return fmt.Errorf("mount share %s: %w", mount.Name, err)
		}
		stores[sharerecord.Named(st, mount.Name).GetSubvolume().GetStore()] = true
	}
	if len(stores) == 0 {
		return nil
	}
	if err := evictPredecessor(ctx, ceph, stores, dir, sharerecord.CephHostname(m)); err != nil {
		return fmt.Errorf("end the CephFS sessions of the previous container: %w", err)
	}
	if !gateway {
		return nil
	}
	access, err := json.Marshal(to.Shares[0].Ceph)
	to.Files = append(to.Files, container.File{Target: share.CephAccessPath, Data: access, Mode: 0o400})
	return err
}

// lookupTimeout bounds the DNS lookup of a file server.
const lookupTimeout = 10 * time.Second

// PrepareExternalMounts adds the file servers' addresses and the passwords to the mounts of external shares.
func PrepareExternalMounts(ctx context.Context, mounts []share.Mount, password func(name string) (string, error)) (err error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	for _, m := range mounts {
		e := m.External
		if e == nil || e.Protocol == share.HostPath {
			continue
		}
		host, _ := e.Split()
		if e.Addresses, err = net.DefaultResolver.LookupNetIP(ctx, "ip", host); err == nil && e.Username != "" {
			e.Password, err = password(m.Name)
		}
		if err != nil {
			return fmt.Errorf("mount external share %s: %w", m.Name, err)
		}
	}
	return nil
}

// evictPredecessor evicts an earlier container with the same host name, which still holds its locks if
// it was killed. A file in dir records the last host name. The first container of an assignment
// therefore sends no request, which could otherwise wait for a metadata server that has just failed.
func evictPredecessor(ctx context.Context, ceph *cephclient.Clients, stores map[string]bool, dir, hostname string) error {
	path := filepath.Join(dir, "ceph-hostname")
	if last, _ := os.ReadFile(path); string(last) != hostname {
		return errors.Join(os.MkdirAll(dir, 0o700), renameio.WriteFile(path, []byte(hostname), 0o600))
	}
	ctx, cancel := context.WithTimeout(ctx, cephTimeout)
	defer cancel()
	for store := range stores {
		client, err := ceph.Client(ctx, store)
		if err == nil {
			err = cephfs.Evict(ctx, client, hostname)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// PrepareCephMount fetches a share's key.
func PrepareCephMount(
	ctx context.Context, st *catalog.State, ceph *cephclient.Clients, m share.Mount, hostname string,
) (*share.CephAccess, error) {
	ctx, cancel := context.WithTimeout(ctx, cephTimeout)
	defer cancel()
	app := sharerecord.Named(st, m.Name)
	id, store := app.GetMeta().GetId(), app.GetSubvolume().GetStore()
	client, err := ceph.Client(ctx, store)
	if err != nil {
		return nil, err
	}
	a := &share.CephAccess{
		User: cephfs.User(id, m.ReadOnly), FileSystem: client.FileSystem, Path: app.GetSubvolume().GetPath(),
		Monitors: client.Monitors, Hostname: hostname, FUSE: !cephmount.InKernel(),
	}
	if a.Key, err = (cephfs.Subvolume{Client: client, ShareID: id}).Key(ctx, m.ReadOnly); err != nil {
		return nil, err
	}
	a.Conf, err = client.Config(a.Key)
	return a, err
}

// ReleaseMountPoints releases each of a server's mount points once its share has been unmounted for
// good. It runs until ctx is done.
func ReleaseMountPoints(ctx context.Context, view *catalog.View, serverID string, table *hostmount.Table, log *slog.Logger) error {
	for {
		changed := view.ChangedAmong(catalog.KindApp)
		err := table.Release(func(path string) bool { return hasServerMount(view.State(), serverID, path) })
		if err != nil {
			log.Warn("failed to release a share's mount point", "err", err)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func hasServerMount(st *catalog.State, serverID, path string) bool {
	for app := range st.AppsEverywhere() {
		if at := record.ServerMount(app.GetSpec().GetTemplate()); at.GetServerId() == serverID && at.GetPath() == path {
			return app.GetDesired() != argonv1.DesiredState_DESIRED_STATE_REMOVED
		}
	}
	return false
}
