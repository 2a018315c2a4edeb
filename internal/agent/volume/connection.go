package volume

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
	device "github.com/argon-cluster/argon/internal/volume"
)

// Connection is a volume that is attached on this server for a client other than a machine, such as
// `argon volume connect`.
type Connection struct {
	rc         *Reconciler
	id         string
	attachment Attachment
	once       sync.Once
}

// Disk returns the endpoint at which the volume is served.
func (c *Connection) Disk() hypervisor.Disk { return c.attachment.Disk() }

// Device returns the volume's block device.
func (c *Connection) Device() device.Device { return c.attachment.Device() }

// LocalDevice returns the attachment as a device. It fails if the volume is not attached on this
// server itself.
func (c *Connection) LocalDevice() (device.Device, error) {
	dev, ok := c.attachment.(device.Device)
	if !ok {
		return nil, fmt.Errorf("volume %s is not attached locally", c.id)
	}
	return dev, nil
}

// Done returns a channel that is closed when the attachment ends.
func (c *Connection) Done() <-chan struct{} { return c.attachment.Done() }

// Err returns the reason why the attachment ended.
func (c *Connection) Err() error { return c.attachment.Err() }

// Close closes the connection. The volume is detached once its last connection is closed.
func (c *Connection) Close() {
	c.once.Do(func() {
		c.rc.mu.Lock()
		defer c.rc.mu.Unlock()
		c.rc.volume(c.id).connections--
		c.rc.jobs.Wake()
	})
}

// Connect attaches a volume on this server for a client other than a machine, such as `argon volume
// connect`, and returns once the volume is ready. Several clients may connect to it on this server
// at the same time. Connect fails if a machine or another server is using the volume.
func (rc *Reconciler) Connect(ctx context.Context, volumeID string) (*Connection, error) {
	rc.mu.Lock()
	rc.volume(volumeID).connections++
	rc.mu.Unlock()
	c := &Connection{rc: rc, id: volumeID}
	rc.jobs.Wake()
	late := time.NewTimer(remoteDetachWait)
	defer late.Stop()
	waitForRemote := true
	for {
		passed := rc.jobs.Passed()
		rc.mu.Lock()
		ready, err := rc.connected(c)
		if err != nil && waitForRemote && rc.connectedElsewhere(volumeID) {
			err = nil
		}
		rc.mu.Unlock()
		if err == nil && chans.IsClosed(ready) {
			return c, nil
		}
		if err != nil {
			c.Close()
			return nil, err
		}
		select {
		case <-passed:
		case <-ready:
		case <-late.C:
			waitForRemote = false
		case <-ctx.Done():
			c.Close()
			return nil, fmt.Errorf("connect volume: %w", ctx.Err())
		}
	}
}

// remoteDetachWait is how long Connect waits for a connection on another server to end. That
// connection may have just been closed, with its detach still pending.
const remoteDetachWait = 5 * time.Second

func (rc *Reconciler) connectedElsewhere(volumeID string) bool {
	at := rc.View.State().Volumes.Get(volumeID).GetAttachment()
	return at.GetConnected() && at.GetServerId() != rc.ServerID
}

// connected checks whether the volume has been attached for a client's Connection. The returned
// channel is closed when the attachment is ready.
func (rc *Reconciler) connected(c *Connection) (ready <-chan struct{}, err error) {
	st := rc.View.State()
	v, local := st.Volumes.Get(c.id), rc.volume(c.id)
	switch {
	case v == nil:
		return nil, fmt.Errorf("connect volume %s: %w", c.id, catalog.ErrNotFound)
	case inUse(st, v):
		return nil, fmt.Errorf("volume %s is used by machine %s: stop the machine first",
			v.GetMeta().GetName(), machinesOf(st, c.id)[0].GetMeta().GetName())
	case local.why != "" && !rc.jobs.Running("volume/"+c.id):
		// Return the error of the previous attach only if no retry is running. Otherwise every
		// Connect call would fail at once with the old error. No connection would then be waiting
		// for the retry, so the retry would be canceled.
		return nil, errors.New(local.why)
	case local.attachment == nil || local.detaching || !v.GetAttachment().GetConnected():
		return nil, nil
	}
	c.attachment = local.attachment
	return c.attachment.Ready(), nil
}
