package app

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/cephclient"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/workload/shares"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephcli"
	"github.com/argon-cluster/argon/internal/volume/ceph/cephfs"
)

// cephTimeout bounds the Ceph commands that precede a mount. The agent retries a failed start.
const cephTimeout = 30 * time.Second

// AddShares adds the shares that a starting instance mounts to its container's spec.
func AddShares(ctx context.Context, st *catalog.State, ceph *cephclient.Clients, m *argonv1.Machine, to *container.Spec) (err error) {
	if to.Shares, err = shares.Mounts(st, m); err != nil {
		return err
	}
	gateway := shares.NeedsOf(st, m).CephGateway
	if gateway {
		to.Shares = []share.Mount{{Name: m.GetMeta().GetName(), Path: share.SubvolumeDir}}
	}
	for i := range to.Shares {
		mount := &to.Shares[i]
		if !shares.InCeph(st, mount.Name) {
			continue
		}
		if mount.Ceph, err = prepareCephMount(ctx, st, ceph, *mount, shares.CephHostname(m)); err != nil {
			return fmt.Errorf("mount share %s: %w", mount.Name, err)
		}
		to.StorageNetwork = fmt.Sprintf("/proc/%d/ns/net", os.Getpid())
	}
	if !gateway {
		return nil
	}
	access, err := json.Marshal(to.Shares[0].Ceph)
	to.Files = append(to.Files, container.File{Target: share.CephAccessPath, Data: access, Mode: 0o400})
	return err
}

// prepareCephMount fetches a share's key. It also evicts the instance's previous container, which
// still holds its locks if it was killed.
func prepareCephMount(ctx context.Context, st *catalog.State, ceph *cephclient.Clients, m share.Mount, hostname string) (*share.CephAccess, error) {
	ctx, cancel := context.WithTimeout(ctx, cephTimeout)
	defer cancel()
	g := shares.Named(st, m.Name)
	id, store := g.GetMeta().GetId(), g.GetSubvolume().GetStore()
	client, err := ceph.Client(ctx, store)
	if err != nil {
		return nil, err
	}
	a := &share.CephAccess{
		User: cephfs.User(id, m.ReadOnly), FileSystem: client.FileSystem, Path: g.GetSubvolume().GetPath(), Hostname: hostname, FUSE: !cephmount.InKernel(),
	}
	connection := catalog.Named(&st.Stores, store).GetCeph()
	if a.Monitors, err = cephfs.Monitors(ctx, connection.GetMonitors()); err != nil {
		return nil, err
	}
	if a.Key, err = (cephfs.Subvolume{Client: client, ShareID: id}).Key(ctx, m.ReadOnly); err != nil {
		return nil, err
	}
	var resolved []string // a file server's container cannot resolve the monitors' names
	for _, at := range a.Monitors {
		resolved = append(resolved, "v2:"+at.String())
	}
	a.Conf = cephcli.Config(&argonv1.CephConnection{Fsid: connection.GetFsid(), Monitors: strings.Join(resolved, ",")}, a.Key)
	return a, cephfs.Evict(ctx, client, hostname)
}
