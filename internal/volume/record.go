package volume

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Primary names who attaches a volume.
type Primary struct {
	ServerID  string
	MachineID string
}

// Take gives the volume to a holder with the next epoch; it is called inside of a
// compare-and-swap. It returns whether the last attachment had ended clean, which only
// the taker gets to know: from now on the record says that it did not.
func Take(v *argonv1.Volume, h Primary, now time.Time) (wasClean bool, err error) {
	if v.GetRemoving() {
		return false, fmt.Errorf("volume %s is being removed", v.GetMeta().GetName())
	}
	wasClean = v.GetClean() || v.GetEpoch() == 0
	v.Epoch++
	v.Clean = false
	v.Attachment = &argonv1.Attachment{ServerId: h.ServerID, MachineId: h.MachineID, Since: timestamppb.New(now)}
	return wasClean, nil
}

// Deposed is ErrDeposed if the record is in another epoch than it was decided by, or
// than the holder has.
func Deposed(v *argonv1.Volume, epoch uint64) error {
	if v.GetEpoch() == epoch {
		return nil
	}
	return fmt.Errorf("volume %s is in epoch %d, not %d any more: %w", v.GetMeta().GetName(), v.GetEpoch(), epoch, ErrDeposed)
}
