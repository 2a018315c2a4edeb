package storage

import (
	"context"
	"sync"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/nbd"
	"github.com/argon-cluster/argon/internal/volume/standby"
)

// standbyAttachment serves a volume's socket before the volume is attached to this server. See
// agentvolume.Driver.
type standbyAttachment struct {
	disk    hypervisor.Disk
	device  *standby.Device
	nbd     *nbd.Server
	stopNBD context.CancelFunc
	stats   *metrics.Volume
	forget  func()
	ready   chan struct{}
	done    chan struct{}
	once    sync.Once
}

// StandBy implements agentvolume.Driver.
func (v *Volumes) StandBy(ctx context.Context, volumeID, machineID string, size int64) (agentvolume.Attachment, error) {
	path := v.o.Socket(volumeID)
	ln, err := v.sockets.listen(ctx, path, machineID)
	if err != nil {
		return nil, err
	}
	shown := v.o.Metrics.Open(volumeID)
	s := &standbyAttachment{
		disk: diskOf(volumeID, path), device: standby.New(size), stats: shown, forget: v.cleanupFunc(ctx, path, shown),
		ready: make(chan struct{}), done: make(chan struct{}),
	}
	close(s.ready)
	serving, stop := context.WithCancel(context.Background())
	s.stopNBD = stop
	s.nbd, err = nbd.Serve(serving, nbd.Options{
		Listener: ln, Device: s.device, Export: volumeID, ObserveLatency: shown.Took, ObserveRead: shown.Read,
		ObserveWrite: shown.Wrote, Log: v.o.Log.With("volume", volumeID),
	})
	if err != nil {
		stop()
		shown.Close()
		return nil, err
	}
	return s, nil
}

// promote hands the queued requests and the clients over to a real attachment.
func (s *standbyAttachment) promote(m volume.Attachment) *attachment {
	s.device.Activate(m)
	s.stats.Attach(m)
	return newAttachment(m, s.nbd, s.stopNBD, s.disk, func() {
		s.device.Close()
		s.forget()
	})
}

// Disk implements agentvolume.Attachment.
func (s *standbyAttachment) Disk() hypervisor.Disk { return s.disk }

// Device implements agentvolume.Attachment.
func (s *standbyAttachment) Device() volume.Device { return s.device }

// Ready implements agentvolume.Attachment.
func (s *standbyAttachment) Ready() <-chan struct{} { return s.ready }

// Done implements agentvolume.Attachment.
func (s *standbyAttachment) Done() <-chan struct{} { return s.done }

// Err implements agentvolume.Attachment.
func (s *standbyAttachment) Err() error { return nil }

// Detach implements agentvolume.Attachment. It discards the queued requests.
func (s *standbyAttachment) Detach(context.Context) error {
	s.Abandon()
	return nil
}

// Abandon implements agentvolume.Attachment.
func (s *standbyAttachment) Abandon() {
	s.once.Do(func() {
		s.stopNBD()
		s.device.Close()
		// Close can only return a socket error, which the NBD server logs itself.
		_ = s.nbd.Close()
		s.forget()
		close(s.done)
	})
}

// Status implements agentvolume.Attachment.
func (s *standbyAttachment) Status() *argonv1.PrimaryStatus {
	return &argonv1.PrimaryStatus{Condition: argonv1.VolumeCondition_VOLUME_CONDITION_SERVING}
}
