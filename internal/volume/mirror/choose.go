package mirror

import (
	"errors"
	"fmt"
	"slices"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Errors that end an attachment.
var (
	// ErrCatalogBehind indicates that a replica has seen a higher epoch than the catalog records
	// (rule I9).
	ErrCatalogBehind = errors.New("the catalog is older than the volume's replicas")
	// ErrReplicasLost indicates that no replica in the in-sync set can be trusted.
	ErrReplicasLost = errors.New("no in-sync replica remains")
	// ErrRestarted indicates that every in-sync replica restarted while the primary kept running,
	// so acknowledged but unflushed writes may be lost. The volume's workload must restart, as
	// after a power cut.
	ErrRestarted = errors.New("all in-sync replicas restarted; unflushed writes may be lost")
)

// replicaProbe is the known state of an in-sync replica during attach.
type replicaProbe struct {
	up   bool
	info wire.Info
	// gone means that the replica's server has no lease, so waiting for the replica is pointless.
	gone  bool
	local bool
}

// choice is the set of replicas that an attachment starts with.
type choice struct {
	// wait means that no decision is possible yet.
	wait bool
	// keep is the new in-sync set. Its first member is the resync source.
	keep []Member
	// restarted means that acknowledged but unflushed writes may be lost.
	restarted bool
	err       error
}

// choose decides which of the in-sync replicas an attachment starts with.
//
// Only a member of the in-sync set can be the resync source (rule I2), and only if it has lost no
// writes (rule I7). A replica has lost no writes if its incarnation is the recorded one, or if the
// last attachment ended cleanly and so flushed all replicas. If every member has restarted, all of
// their servers lost power. Unflushed writes may then be gone everywhere, but each replica has
// every flushed write. Any one of them can be the source, but only one is kept because they may
// differ.
//
// If the last attachment did not end cleanly, the other replicas may differ from the source in the
// writes that were in flight, so they leave the set and are resynced.
func choose(set []Member, answers map[uint32]replicaProbe, clean, mayWait bool) choice {
	var good, changed, failed []Member
	near := map[uint32]bool{}
	unanswered := 0
	for _, m := range set {
		a := answers[m.ID]
		near[m.ID] = a.local
		now := Member{ID: m.ID, Incarnation: a.info.Incarnation}
		switch {
		case !a.up:
			if !a.gone {
				unanswered++
			}
		case a.info.Health != wire.Good:
			failed = append(failed, now)
		case clean || a.info.Incarnation == m.Incarnation:
			good = append(good, now)
		default:
			changed = append(changed, now)
		}
	}
	localFirst := func(a, b Member) int {
		switch {
		case near[a.ID] == near[b.ID]:
			return int(a.ID) - int(b.ID)
		case near[a.ID]:
			return -1
		default:
			return 1
		}
	}
	slices.SortFunc(good, localFirst)
	slices.SortFunc(changed, localFirst)
	switch {
	case len(good) > 0 && unanswered > 0 && mayWait:
		return choice{wait: true}
	case len(good) > 0 && clean:
		return choice{keep: good}
	case len(good) > 0:
		return choice{keep: good[:1]}
	case len(changed) == len(set):
		return choice{keep: changed[:1], restarted: true}
	case len(failed) > 0 && len(failed)+len(changed) == len(set):
		return choice{
			err: fmt.Errorf("%d replicas failed, %d restarted with unflushed writes: %w",
				len(failed), len(changed), ErrReplicasLost),
		}
	}
	return choice{wait: true}
}
