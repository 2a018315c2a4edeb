package whatif

import (
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// Resync sets a volume's in-sync set to its reachable replicas. It returns catalog.ErrUnchanged if
// there is nothing to change. If release is true, it also ends the attachment.
func Resync(v *catalogv1.Volume, reaches func(serverID string) bool, release bool, now time.Time) error {
	p := mirror.Proposal{Epoch: v.GetEpoch(), Reasons: map[uint32]string{}, Release: release, Clean: release}
	same, whole := !release, false
	for _, r := range v.GetReplicas() {
		switch reached := reaches(r.GetServerId()); {
		case reached && !record.BeingRemoved(r) && !r.GetRetiring():
			p.InSync = append(p.InSync, mirror.Member{ID: r.GetId(), Incarnation: 1})
			same, whole = same && record.InSync(r), whole || record.InSync(r)
		case record.InSync(r):
			p.Reasons[r.GetId()] = "server is unreachable"
			same = false
		}
	}
	if same || !whole { // no change, or no replica to copy from
		return catalog.ErrUnchanged
	}
	return mirror.Apply(v, p, now)
}

// NeedsResync reports whether Resync would change anything.
func NeedsResync(v *catalogv1.Volume, reaches func(serverID string) bool) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		reached := reaches(r.GetServerId())
		behind := !record.InSync(r) && !record.BeingRemoved(r) && !r.GetRetiring()
		return reached && (behind || record.InSync(r) && r.GetRetiring()) || !reached && record.InSync(r) && v.GetAttachment() != nil
	})
}
