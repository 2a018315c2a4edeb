package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Primary identifies the server, and optionally the machine, that attaches a volume.
type Primary struct {
	ServerID  string
	MachineID string
}

// Take assigns the volume to a new primary and increments the epoch. It must be called inside a
// compare-and-swap. It reports whether the previous attachment ended cleanly. Only the caller
// learns this, because Take clears the record's clean flag.
func Take(v *catalogv1.Volume, h Primary, now time.Time) (wasClean bool, err error) {
	if v.GetRemoving() {
		return false, fmt.Errorf("volume %s is being removed", v.GetMeta().GetName())
	}
	if v.GetRecovery() != nil {
		return false, fmt.Errorf("volume %s %s", v.GetMeta().GetName(), record.AwaitsRecovery)
	}
	wasClean = v.GetClean() || v.GetEpoch() == 0
	v.Epoch++
	v.Clean = false
	v.Attachment = &argonv1.Attachment{ServerId: h.ServerID, MachineId: h.MachineID, Since: timestamppb.New(now)}
	return wasClean, nil
}

// RecoveredSnapshot names a snapshot that a store has, and that the restored record v does not know.
func RecoveredSnapshot(v *catalogv1.Volume, id uint32, now time.Time) *argonv1.Snapshot {
	name := fmt.Sprint("recovered-", id)
	for slices.ContainsFunc(v.GetSnapshots(), func(s *argonv1.Snapshot) bool { return s.GetName() == name }) {
		name += "a"
	}
	return &argonv1.Snapshot{Id: id, Name: name, Created: timestamppb.New(now)}
}

// Deposed returns ErrDeposed if the epoch in the volume's record differs from the given epoch. A
// primary passes its own epoch. A caller that made a decision from an earlier copy of the record
// passes the epoch of that copy.
func Deposed(v *catalogv1.Volume, epoch uint64) error {
	if v.GetEpoch() == epoch {
		return nil
	}
	return fmt.Errorf("volume %s is in epoch %d, expected %d: %w", v.GetMeta().GetName(), v.GetEpoch(), epoch, ErrDeposed)
}

// ErrMoveChanged means that an attempt to move a volume was canceled or replaced by another.
var ErrMoveChanged = errors.New("the move was canceled or restarted")

// CheckMoveAttempt returns ErrMoveChanged unless the volume's record names the given attempt.
func CheckMoveAttempt(v *catalogv1.Volume, attempt uint64) error {
	if v.GetMove().GetAttempt() != attempt {
		return ErrMoveChanged
	}
	return nil
}

// Catalog stores the volume records.
type Catalog interface {
	// UpdateVolume applies change to the record with compare-and-swap, retrying on conflict, and
	// returns the record as written. An error from change is returned unwrapped. Nothing is written
	// before change has been called.
	UpdateVolume(ctx context.Context, id string, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error)
}

// View is a local cache of the volume records. It may be stale.
type View interface {
	// Volume returns a volume's record, or nil if it is unknown.
	Volume(id string) *catalogv1.Volume
	// VolumeChanged returns a channel that is closed no later than the volume's next change.
	VolumeChanged(id string) <-chan struct{}
}

// UpdateInEpoch is like Catalog.UpdateVolume, but returns ErrDeposed in any other epoch. It retries
// other errors until ctx is done, so change may be applied more than once.
func UpdateInEpoch(
	ctx context.Context, c Catalog, id string, epoch uint64, change func(*catalogv1.Volume) error,
) (*catalogv1.Volume, error) {
	pauses := backoff.Exponential{Initial: 100 * time.Millisecond, Max: time.Second}
	for failures := 1; ; failures++ {
		v, err := c.UpdateVolume(ctx, id, func(v *catalogv1.Volume) error {
			if err := Deposed(v, epoch); err != nil {
				return err
			}
			return change(v)
		})
		if err == nil || errors.Is(err, ErrDeposed) {
			return v, err
		}
		if pauses.Wait(ctx, failures) != nil {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}
