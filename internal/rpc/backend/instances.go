package backend

import (
	"context"
	"io/fs"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// Instances implements resource.Instances.
type Instances struct {
	Engine *container.Engine
	Agent  *agent.Agent
	// Etcd returns a client of the app etcd.
	Etcd func(context.Context) (*clientv3.Client, error)
	View *catalog.View
}

// ForgetApp implements resource.Instances.
func (c Instances) ForgetApp(ctx context.Context, appID string) error {
	if c.View.State().Cluster.GetAppEtcd() == nil {
		return nil // Without an app etcd, no app has any data.
	}
	etcd, err := c.Etcd(ctx)
	if err != nil {
		return err
	}
	return appetcd.Remove(ctx, etcd, appID)
}

// ReadLog implements resource.Instances.
func (c Instances) ReadLog(ctx context.Context, instanceID string, q logfile.Query, send func(container.Line) error) error {
	if c.Engine == nil {
		return fs.ErrNotExist
	}
	return c.Engine.ReadLog(ctx, instanceID, q, send)
}

// Exec implements resource.Instances.
func (c Instances) Exec(ctx context.Context, instanceID string, o container.ExecOptions) (container.Exit, error) {
	inside, err := find[containerdriver.Executor](c.Agent, instanceID)
	if err != nil {
		return container.Exit{}, err
	}
	return inside.Exec(ctx, o)
}
