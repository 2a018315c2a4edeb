package recovery

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// ownKeys is where this server has what programs kept; empty: it has nothing of that.
func (r *Recovery) ownKeys() (data string, err error) {
	id := r.State.Cluster.GetAppEtcd().GetId()
	if id == "" || r.id == nil {
		return "", nil
	}
	if whole, err := etcd.HasData(r.dir.AppData(id)); err != nil || !whole {
		return "", err
	}
	return r.dir.AppData(id), nil
}

// keepKeys has the programs' etcd go on with this server as its only member, by a copy of
// what it has; or begin anew, if that is nothing.
func (r *Recovery) keepKeys(ctx context.Context, staged identity.Dir, c *argonv1.Cluster, own *argonv1.Server) error {
	c.AppEtcd = nil
	from, err := r.ownKeys()
	if from == "" || err != nil {
		return err
	}
	id := catalog.NewID()
	data := staged.AppData(id)
	if err := errors.Join(os.MkdirAll(filepath.Dir(data), 0o700), os.CopyFS(data, os.DirFS(from))); err != nil {
		return fmt.Errorf("copy what programs kept: %w", err)
	}
	e, err := etcd.StartStandalone(ctx, data, own.GetMeta().GetId(), identity.URL(own.GetAddress(), etcd.AppPeerPort), true)
	if err != nil {
		return err
	}
	c.AppEtcd = &argonv1.AppEtcd{Id: id, Members: []*argonv1.AppEtcdMember{{ServerId: own.GetMeta().GetId(), MemberId: uint64(e.Server.MemberID())}}}
	_, err = e.Client.AlarmDisarm(ctx, &clientv3.AlarmMember{}) // of members that are gone
	return errors.Join(err, e.Close())
}
