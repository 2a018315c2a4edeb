package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/replica"
)

// healTimeout is the simulated time within which a volume must fully recover after faults stop.
const healTimeout = 2 * time.Minute

// Run runs one simulation.
func Run(o Options) Result {
	if o.Length == 0 {
		o.Length = 20 * time.Second
	}
	w := newWorld(o)
	w.based, w.twoDisks, w.eagerShedding = o.Seed%3 == 0, o.Seed%5 == 4, o.Seed%7 >= 5
	if err := w.build(1 + w.rng.IntN(3)); err != nil {
		w.fail("build simulation: %w", err)
		return w.result()
	}
	w.move(w.servers[w.rng.IntN(len(w.servers))])
	w.keepAttached()
	if w.late != 0 {
		w.after(w.between(0, o.Length), w.createLateReplica)
	}
	w.after(w.between(time.Millisecond, time.Second), w.fault)
	w.after(w.between(time.Millisecond, 4*time.Second), w.randomRequest)
	if o.Corruption {
		w.after(w.between(0, o.Length/2), w.corrupt)
	}
	if o.Restores {
		w.after(w.between(0, 4*time.Second), w.backUpCatalog)
	}
	if w.retireReplicas {
		w.after(w.between(time.Millisecond, 4*time.Second), w.requestRetirement)
	}
	w.run(o.Length, func() bool { return w.lost() })
	if w.violation == nil && !w.lost() {
		w.heal()
	}
	return w.result()
}

func newWorld(o Options) *world {
	w := &world{
		opts: o, rng: rand.New(rand.NewPCG(o.Seed, 0)), cut: map[[2]int]bool{}, kept: map[uint32]*savedSnapshot{},
		checker: NewChecker(maxSectors), retireReplicas: o.Seed%4 == 0,
	}
	pauses := []time.Duration{20 * time.Millisecond, 200 * time.Millisecond, time.Second}
	w.think = pauses[w.rng.IntN(len(pauses))]
	return w
}

// build creates the servers and a volume with the given number of in-sync replicas.
func (w *world) build(replicas int) error {
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Id: volumeID, Name: volumeID}, SizeBytes: volumeSize, DesiredReplicas: uint32(replicas)}
	var image []byte
	if w.based {
		image = w.makeImage()
		v.Base = &argonv1.Base{ImageId: imageID}
		w.after(w.between(0, 2*w.opts.Length), w.requestFlatten)
	}
	// Create one more server than there are replicas, so that the primary can also run on a server
	// without a replica.
	for n := 1; n <= replicas+1; n++ {
		s := newServer(w, n)
		if w.twoDisks && n == 2 {
			s.name = w.servers[0].name
		}
		w.servers = append(w.servers, s)
		if err := s.open(); err != nil {
			return err
		}
		if w.based {
			if err := putImage(s.fs, image); err != nil {
				return err
			}
		}
		info, err := s.store.Create(replica.CreateSpec{VolumeID: volumeID, ReplicaID: uint32(n), Size: volumeSize, Base: w.base()})
		if err != nil {
			return err
		}
		if n <= replicas {
			v.Replicas = append(v.Replicas, &argonv1.Replica{
				Id: uint32(n), ServerId: s.name, State: argonv1.ReplicaState_REPLICA_STATE_IN_SYNC, Incarnation: info.Incarnation,
			})
		}
	}
	if w.based && replicas > 1 && w.chance(0.5) {
		r := v.Replicas[w.rng.IntN(replicas)]
		w.late, r.State, r.Incarnation = r.GetId(), argonv1.ReplicaState_REPLICA_STATE_CREATING, 0
	}
	w.catalog = &catalog{w: w, volume: v}
	for _, s := range w.servers {
		w.maintenance(s)
	}
	return nil
}

// heal stops all faults, waits for the volume to recover, and checks that its replicas are
// identical and hold permitted values.
func (w *world) heal() {
	w.trace("faults stop")
	w.quiet = true
	clear(w.cut)
	w.catalog.unavailable = false
	w.createLateReplica()
	if w.retireReplicas {
		w.change("cancel replica retirement", func(v *catalogv1.Volume) {
			v.DesiredReplicas = uint32(len(v.GetReplicas()))
			for _, r := range v.GetReplicas() {
				r.Retiring = false
			}
		})
	}
	for _, s := range w.servers {
		s.fs.Full = false
		s.resumeDisk()
		s.repairDisk()
		s.startDisk()
	}
	whole := func() bool {
		v := w.catalog.volume
		return w.lost() || v.GetAttachment() != nil && w.current != nil && w.current.alive() && w.current.served &&
			!slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
				return r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
			}) && requestsDone(v)
	}
	w.run(w.now+healTimeout, whole)
	if w.violation != nil || w.lost() {
		return
	}
	if !whole() {
		w.fail("volume did not recover within %s after faults stopped: epoch %d%s",
			healTimeout, w.catalog.volume.GetEpoch(), replicaStates(w.catalog.volume))
		return
	}
	w.run(w.now+3*time.Second, func() bool { return false })
	released := func() bool { return w.catalog.volume.GetAttachment() == nil }
	for range 10 { // retry, because a paused primary may exit and the primary that replaces it must be detached too
		w.detach()
		w.run(w.now+10*time.Second, released)
	}
	if w.violation == nil && !released() {
		if w.lost() { // A delayed proposal may have shrunk the set to a replica whose failure was still undetected.
			return
		}
		w.fail("volume could not be detached")
	}
	if w.opts.Promises {
		w.run(w.now+promiseLimit, func() bool { return false }) // compare seals the replicas
	}
	if w.violation == nil {
		w.compare()
	}
}

// compare checks the replicas of the detached volume.
func (w *world) compare() {
	end, err := w.checker.Check()
	if err != nil {
		w.fail("%w", err)
		return
	}
	if !w.catalog.volume.GetClean() {
		return // the volume was acquired and released without serving
	}
	for _, s := range w.catalog.volume.GetSnapshots() {
		w.compareSnapshot(s)
	}
	var first []byte
	for _, r := range w.catalog.volume.GetReplicas() {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
			continue
		}
		s := w.servers[r.GetId()-1]
		b, health, err := s.content(w.catalog.volume.GetEpoch() + 1)
		if s.excused(err) {
			continue
		}
		if err != nil || health != 1 {
			w.fail("in-sync replica %d is unreadable: health %d, %w", r.GetId(), health, err)
			return
		}
		if first == nil {
			first = b
		}
		if i := firstDifference(first, b); i >= 0 {
			w.fail("replicas differ after detach, in sector %d on %s", i/volume.SectorSize, s.name)
			return
		}
	}
	for i := range len(first) / volume.SectorSize {
		v, err := valueOf(first[i*volume.SectorSize : (i+1)*volume.SectorSize])
		if err != nil || !slices.Contains(end[i], v) {
			w.fail("sector %d holds %d after detach, want one of %v: %w", i, v, end[i], err)
			return
		}
	}
}

func (w *world) result() Result {
	if w.violation == nil {
		if _, err := w.checker.Check(); err != nil {
			w.fail("%w", err)
		}
	}
	w.stats.Violation = w.violation
	if w.violation != nil {
		w.stats.Violation = fmt.Errorf("seed %d: %w", w.opts.Seed, w.violation)
	}
	return w.stats
}
