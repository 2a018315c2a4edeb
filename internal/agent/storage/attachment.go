package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"

	"github.com/argon-cluster/argon/internal/agent/metrics"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/nbd"
)

// attachment is a volume attached to this server, with the NBD server that exports it. See
// agentvolume.Attachment.
type attachment struct {
	volume.Attachment
	disk hypervisor.Disk
	nbd  *nbd.Server
	// stopNBD stops accepting requests without waiting for those in flight.
	stopNBD context.CancelFunc
	// forget is called when the attachment ends.
	forget      func()
	watch       sync.WaitGroup
	cleanupOnce sync.Once
}

// serveNBD exports an attachment over NBD and, on success, takes ownership of the attachment. The
// hangUp argument is passed on as nbd.Options.HangUp.
func serveNBD(
	m volume.Attachment, disk hypervisor.Disk, hangUp bool, ln net.Listener, stats *metrics.Volume, forget func(),
	log *slog.Logger,
) (*attachment, error) {
	ctx, stop := context.WithCancel(context.Background())
	server, err := nbd.Serve(ctx, nbd.Options{
		Listener: ln, Device: m, Export: disk.Export, HangUp: hangUp, ObserveLatency: stats.Took,
		ObserveRead: stats.Read, ObserveWrite: stats.Wrote, Log: log.With("volume", disk.Export),
	})
	if err != nil {
		stop()
		return nil, fmt.Errorf("serve volume %s: %w", disk.Export, err)
	}
	stats.Attach(m)
	return newAttachment(m, server, stop, disk, forget), nil
}

// newAttachment combines a volume attachment with its NBD server.
func newAttachment(m volume.Attachment, server *nbd.Server, stop context.CancelFunc, disk hypervisor.Disk, forget func()) *attachment {
	a := &attachment{Attachment: m, nbd: server, stopNBD: stop, forget: forget, disk: disk}
	a.watch.Go(func() {
		<-m.Done()
		stop()
	})
	return a
}

func diskOf(volumeID, socket string) hypervisor.Disk {
	return hypervisor.Disk{Socket: socket, Export: volumeID}
}

// Disk implements agentvolume.Attachment.
func (a *attachment) Disk() hypervisor.Disk { return a.disk }

// Device implements agentvolume.Attachment.
func (a *attachment) Device() volume.Device { return a.Attachment }

// Intercept implements agentvolume.Interceptor.
func (a *attachment) Intercept(d volume.Device) { a.nbd.Intercept(d) }

// Err implements agentvolume.Attachment.
func (a *attachment) Err() error { return markRestartRequired(a.Attachment.Err()) }

// markRestartRequired marks errors after which the guest must be restarted rather than resumed.
func markRestartRequired(err error) error {
	if errors.Is(err, mirror.ErrRestarted) {
		return fmt.Errorf("%w: %w", agentvolume.ErrGuestRestartRequired, err)
	}
	return err
}

// Detach implements agentvolume.Attachment. It stops accepting requests, completes those in flight,
// and then waits until the clients have their replies.
func (a *attachment) Detach(ctx context.Context) error {
	a.stopNBD()
	err := a.Attachment.Detach(ctx)
	a.cleanup()
	return err
}

// Abandon implements agentvolume.Attachment.
func (a *attachment) Abandon() {
	a.stopNBD()
	a.Attachment.Abandon()
	a.cleanup()
}

// cleanup closes the NBD server, waits for the watcher and releases the attachment.
func (a *attachment) cleanup() {
	a.cleanupOnce.Do(func() {
		// Close can only return a socket error, which the NBD server logs itself.
		_ = a.nbd.Close()
		a.watch.Wait()
		a.forget()
	})
}
