package setup

import (
	"context"
	"fmt"
	"os"
	"sync"

	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/cephmount"
	"github.com/argon-cluster/argon/internal/share/cephrelay"
)

// cephClients holds a container's connections to Ceph. They belong to the setup helper, so they
// outlive the daemon, and are frozen and killed together with the container.
type cephClients struct {
	ceph []*cephmount.Mount
	// relay is set only for a file server.
	relay *cephrelay.Relay
	// stop ends the goroutines in serving. It is nil until they are started.
	stop    context.CancelFunc
	serving sync.WaitGroup
}

// openStorageNetwork must be called while the host's /proc is still visible.
func (k *creator) openStorageNetwork() (err error) {
	if len(k.spec.Shares) == 0 || k.spec.StorageNetwork == "" {
		return nil
	}
	if k.storageNetwork, err = os.Open(k.spec.StorageNetwork); err != nil {
		return fmt.Errorf("open the server's network namespace: %w", err)
	}
	return nil
}

func (k *creator) mountCeph(ctx context.Context, c *cephClients, m share.Mount, dir string) error {
	mount, err := cephmount.New(ctx, m, dir, k.storageNetwork, k.log)
	if err != nil {
		return err
	}
	c.ceph = append(c.ceph, mount)
	if k.spec.FileServer {
		c.relay, err = cephrelay.Listen(m.Ceph.Monitors, k.storageNetwork)
	}
	return err
}

// serveShares starts the relay and watches the mounts until closeShares is called. It calls kill
// after a failure, because only a new container can get a new session.
func (c *cephClients) serveShares(kill func(cause error)) {
	ctx, stop := context.WithCancel(context.Background())
	c.stop = stop
	start := func(run func(context.Context) error) {
		c.serving.Go(func() {
			if err := run(ctx); err != nil {
				kill(err)
			}
		})
	}
	for _, m := range c.ceph {
		start(m.Watch)
	}
	if c.relay != nil {
		start(c.relay.Serve)
	}
}

func (c *cephClients) closeShares() {
	if c.stop != nil {
		c.stop()
	}
	for _, m := range c.ceph {
		c.serving.Go(m.Close)
	}
	c.serving.Wait()
}
