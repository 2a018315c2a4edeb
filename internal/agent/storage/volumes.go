package storage

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/agent/metrics"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	agentvolume "github.com/argon-cluster/argon/internal/agent/volume"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// Volumes attaches volumes on this server and serves them on Unix sockets.
type Volumes struct {
	o       Options
	sockets *sockets
}

// Options configures Volumes.
type Options struct {
	Stores volume.Attacher
	// Barrier synchronizes the volumes of a group snapshot. The mirror store must use the same
	// Barrier.
	Barrier *mirror.Barrier
	// Socket returns the path of a volume's NBD socket.
	Socket func(volumeID string) string
	// FDStore keeps the sockets open while the daemon restarts. It may be nil.
	FDStore FDStore
	// Owner returns the user ID that owns a machine's sockets, or 0 for the daemon's user.
	Owner   func(machineID string) uint32
	Metrics *metrics.Volumes
	// ShuttingDown reports whether the daemon is shutting down.
	ShuttingDown func() bool
	Log          *slog.Logger
}

// NewVolumes returns an implementation of agentvolume.Driver.
func NewVolumes(o Options) *Volumes {
	return &Volumes{o: o, sockets: &sockets{fdStore: o.FDStore, owner: o.Owner, log: o.Log}}
}

// Attach implements agentvolume.Driver.
func (v *Volumes) Attach(ctx context.Context, req agentvolume.AttachRequest) (agentvolume.Attachment, error) {
	m, err := v.o.Stores.Attach(ctx, req.AttachRequest)
	if errors.Is(err, volume.ErrDeposed) {
		return nil, fmt.Errorf("%w: %w", reconcile.ErrStale, err)
	}
	if err != nil {
		return nil, err
	}
	if standby, ok := req.Standby.(*standbyAttachment); ok {
		return standby.promote(m), nil
	}
	a, err := v.serve(ctx, m, req)
	if err != nil {
		m.Abandon()
		return nil, err
	}
	return a, nil
}

// serve serves an attachment on the volume's socket.
func (v *Volumes) serve(ctx context.Context, m volume.Attachment, req agentvolume.AttachRequest) (*attachment, error) {
	path := v.o.Socket(req.VolumeID)
	ln, err := v.sockets.listen(ctx, path, req.MachineID)
	if err != nil {
		return nil, err
	}
	volumeMetrics := v.o.Metrics.Open(req.VolumeID)
	disk := diskOf(req.VolumeID, path)
	// Report I/O errors to the guest, unless the volume's store hides them. For a local volume, a
	// retry would not help, because the only transient failure is a full disk.
	disk.ReportErrors = !driver.ForStore(req.Store).MasksErrors
	a, err := serveNBD(m, disk, disk.ReportErrors || req.ForInstance, ln, volumeMetrics, v.cleanupFunc(ctx, path, volumeMetrics), v.o.Log)
	if err != nil {
		volumeMetrics.Close()
	}
	return a, err
}

// cleanupFunc returns the function that cleans up a socket when its attachment ends.
func (v *Volumes) cleanupFunc(ctx context.Context, path string, volumeMetrics *metrics.Volume) func() {
	return func() {
		volumeMetrics.Close()
		// Keep the socket if the daemon is shutting down. The guest keeps running and reconnects to
		// it.
		if !v.o.ShuttingDown() {
			v.sockets.drop(context.WithoutCancel(ctx), path)
		}
	}
}

// Sockets returns the IDs of the volumes that have a socket on this server.
func (v *Volumes) Sockets() (ids []string) {
	dir, suffix := filepath.Split(v.o.Socket(""))
	entries, _ := os.ReadDir(dir) // A missing directory has no sockets.
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), suffix); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

// ReleaseSockets removes each socket that an earlier daemon has left, once neither its volume nor a
// machine with that volume is in the view. It returns when no such socket is left or ctx is done.
func (v *Volumes) ReleaseSockets(ctx context.Context, view *catalog.View) error {
	inherited := v.Sockets()
	for {
		changed := view.ChangedAmong(catalog.KindVolume, catalog.KindMachine)
		var needed []string
		for _, id := range inherited {
			if st := view.State(); st.Volumes.Has(id) || len(slices.Collect(st.MachinesOf(id))) > 0 {
				needed = append(needed, id)
			} else {
				v.sockets.drop(ctx, v.o.Socket(id))
			}
		}
		if inherited = needed; len(inherited) == 0 {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// JoinSnapshot implements agentvolume.Driver.
func (v *Volumes) JoinSnapshot(ctx context.Context, group string, volumes int, stop func(context.Context) error) error {
	return v.o.Barrier.JoinSnapshot(ctx, group, volumes, stop)
}

// Notes returns a function that records each volume.Note as an event for the operator.
func Notes(events *catalog.EventQueue, view *catalog.View) func(string, volume.Note) {
	return func(volumeID string, n volume.Note) {
		if v := view.State().Volumes.Get(volumeID); v != nil { // Without the record, the event's project is unknown.
			events.Put(record.VolumeEvent(v, n.Severity, n.Reason, n.Message))
		}
	}
}

// Records adapts the catalog store for attachments.
type Records struct{ *catalog.Store }

// UpdateVolume implements mirror.Catalog.
func (r Records) UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	return r.Volumes.Update(ctx, id, change)
}

// GetVolume implements mirror.Catalog.
func (r Records) GetVolume(ctx context.Context, id string) (*catalogv1.Volume, error) {
	return r.Volumes.Get(ctx, id)
}

// View adapts the catalog view for attachments.
type View struct{ *catalog.View }

// Volume implements mirror.View.
func (v View) Volume(id string) *catalogv1.Volume { return v.State().Volumes.Get(id) }

// ServerAlive implements mirror.View.
func (v View) ServerAlive(id string) bool { return placement.Alive(v.State(), id) }

// StoreStatus returns the status of the named store, or nil if there is no such store.
func (v View) StoreStatus(name string) *catalogv1.StoreStatus {
	return catalog.Named(&v.State().Stores, name).GetStatus()
}
