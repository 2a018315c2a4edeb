package sim

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// This file restores the catalog from a backup, and rebuilds the volume's record as the leader would.

// backUpCatalog saves the volume's record, and schedules the restore of this or an earlier backup.
func (w *world) backUpCatalog() {
	w.backups = append(w.backups, w.catalog.volume)
	w.after(w.between(0, 8*time.Second), func() {
		if w.quiet {
			return
		}
		chosen := w.rng.IntN(len(w.backups))
		if w.clockStopped() { // Only a clock can show that the later backups belong to an abandoned history.
			w.backups = w.backups[:chosen+1]
		}
		w.restoreCatalog(w.backups[chosen])
	})
}

// clockStopped reports whether this is one of the runs without a working wall clock.
func (w *world) clockStopped() bool { return w.opts.Seed%2 == 0 }

// wallClock runs faster than the simulation, whose restores take milliseconds instead of minutes.
func (w *world) wallClock() time.Time {
	if w.clockStopped() {
		return time.Unix(0, 0)
	}
	return time.Unix(0, 0).Add(1000 * w.now)
}

// restoreCatalog stops all servers. They return one by one, while other faults continue.
func (w *world) restoreCatalog(backup *catalogv1.Volume) {
	w.trace("the catalog is restored to generation %d", backup.GetGeneration())
	w.createLateReplica()
	for _, s := range w.servers {
		s.crash(false)
	}
	v := proto.CloneOf(backup)
	mirror.BeginRecovery(v)
	mirror.StartHistory(v, w.wallClock())
	// The simulated record stays the true one, so that it still tells which faults the volume must survive.
	w.catalog.alter(mirror.BeginRecovery)
	w.tryRebuild(v)
}

func (w *world) tryRebuild(v *catalogv1.Volume) {
	var survey mirror.Survey
	for _, s := range w.servers[:len(v.GetReplicas())] {
		if !s.up || s.hangs || s.dead {
			survey.Silent = append(survey.Silent, s.name)
		} else if r, err := s.store.Get(volumeID, uint32(s.number)); err == nil {
			survey.Reports = append(survey.Reports, mirror.Report{FoundReplica: r.Report(), ServerID: s.name})
		}
	}
	verdict := survey.Judge(v)
	switch {
	case len(verdict.Await) > 0:
		w.after(catalogPause, func() { w.tryRebuild(v) })
	case verdict.Source != nil:
		w.trace("rebuilding from %v", survey.Reports)
		survey.Rebuild(v, *verdict.Source, w.wallClock())
		w.commitRebuilt(v, w.servers[verdict.Source.GetReplicaId()-1])
		w.after(w.between(0, 4*time.Second), w.backUpCatalog)
	case slices.ContainsFunc(w.servers, (*server).failed):
		w.needsPromotion = true // Only a failed replica has the newest roster.
	default:
		w.fail("no current replica among %v", survey.Reports)
	}
}

// commitRebuilt checks the rebuilt record against the true one, and replaces the latter.
func (w *world) commitRebuilt(v *catalogv1.Volume, source *server) {
	truth := w.catalog.volume
	w.stats.Restores++
	for _, s := range truth.GetSnapshots() {
		if record.Taken(s) && !record.Taken(record.Snapshot(v, s.GetId())) {
			w.fail("the rebuilt record lacks snapshot %d", s.GetId())
		}
	}
	if v.GetSizeBytes() < truth.GetSizeBytes() {
		w.fail("the volume shrank from %d to %d bytes", truth.GetSizeBytes(), v.GetSizeBytes())
	}
	// The operator repeats the requests that the checker expects, and deletes the snapshots that it does not.
	v.Snapshots = slices.DeleteFunc(v.Snapshots, func(s *argonv1.Snapshot) bool {
		return !record.Taken(record.Snapshot(truth, s.GetId())) && s.GetId() != v.GetRollbackTo()
	})
	for _, s := range v.GetSnapshots() { // A snapshot that the backup lacks may have gained zeros at its end.
		if k := w.kept[s.GetId()]; k.content != nil {
			s.SizeBytes = min(s.GetSizeBytes(), uint64(len(k.content)))
		}
	}
	v.NextSnapshotId, v.Scrub = truth.GetNextSnapshotId(), truth.GetScrub()
	if truth.GetRollbackTo() != 0 {
		v.RollbackTo = truth.GetRollbackTo()
	}
	if source.lostPower {
		w.checker.PowerLost()
	}
	w.catalog.commit(v)
}
