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

// localAppData returns the directory of this server's app etcd data, or an empty string if it has
// none.
func (r *Recovery) localAppData() (data string, err error) {
	id := r.State.Cluster.GetAppEtcd().GetId()
	if id == "" || r.id == nil {
		return "", nil
	}
	if hasData, err := etcd.HasData(r.dir.AppData(id)); err != nil || !hasData {
		return "", err
	}
	return r.dir.AppData(id), nil
}

// restoreAppEtcd copies this server's app etcd data to the staging directory, and makes this server
// the only member in the copy. If the server has no such data, the app etcd is bootstrapped again
// on its next use.
func (r *Recovery) restoreAppEtcd(ctx context.Context, staged identity.Dir, c *argonv1.Cluster, own *argonv1.Server) error {
	c.AppEtcd = nil
	from, err := r.localAppData()
	if from == "" || err != nil {
		return err
	}
	id := catalog.NewID()
	data := staged.AppData(id)
	if err := errors.Join(os.MkdirAll(filepath.Dir(data), 0o700), os.CopyFS(data, os.DirFS(from))); err != nil {
		return fmt.Errorf("copy app etcd data: %w", err)
	}
	e, err := etcd.StartStandalone(ctx, data, own.GetMeta().GetId(), identity.URL(own.GetAddress(), etcd.AppPeerPort), true)
	if err != nil {
		return err
	}
	c.AppEtcd = &argonv1.AppEtcd{
		Id: id, Members: []*argonv1.AppEtcdMember{{ServerId: own.GetMeta().GetId(), MemberId: uint64(e.Server.MemberID())}},
	}
	_, err = e.Client.AlarmDisarm(ctx, &clientv3.AlarmMember{}) // Clear the alarms of the former members.
	return errors.Join(err, e.Close())
}
