package soak

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

const (
	// commandTimeout bounds a command that runs while servers fail.
	commandTimeout = time.Minute
	maxSnapshots   = 4 // per volume
	growBy         = 8 << 20
	maxSize        = 2 * volumeSize
)

// operator runs administrative commands on volumes that are in use. It creates, verifies and
// removes snapshots, and rolls volumes back to them. It also resizes and scrubs volumes. Commands
// may fail during faults.
type operator struct {
	w         *soakEnv
	rng       *rand.Rand
	snapshots map[*job]map[string]*SnapshotModel
	// leftoverClones lists clones that may exist and have not been removed yet.
	leftoverClones []string
	named          int
	done           map[string]int
}

func newOperator(w *soakEnv) *operator {
	o := &operator{
		w: w, rng: rand.New(rand.NewPCG(w.seed, 2)),
		snapshots: make(map[*job]map[string]*SnapshotModel), done: make(map[string]int),
	}
	for _, j := range w.jobs {
		o.snapshots[j] = make(map[string]*SnapshotModel)
	}
	return o
}

// run performs random operations one at a time until ctx is done.
func (o *operator) run(ctx context.Context) {
	for sleep(ctx, time.Duration(500+o.rng.IntN(4000))*time.Millisecond) {
		o.clean(ctx)
		j := o.w.jobs[o.rng.IntN(len(o.w.jobs))]
		what, do := o.choose(j)
		err := do(ctx, j)
		switch {
		case err == nil:
			o.done[what]++
		case errors.Is(err, ErrViolation):
			o.w.T.Errorf("%s of %s: %v", what, j.name, err)
			return
		default:
			o.done[what+" failed"]++
			o.w.logf("%s of %s: %v", what, j.name, firstLines(err.Error(), 1))
		}
	}
}

func (o *operator) choose(j *job) (string, func(context.Context, *job) error) {
	n := len(o.snapshots[j])
	switch r := o.rng.IntN(14); {
	case n == 0 || r < 4 && n < maxSnapshots:
		return "snapshot", o.snapshot
	case r < 6:
		return "removal", func(ctx context.Context, j *job) error { return o.remove(ctx, j, o.any(j)) }
	case r < 9:
		return "clone", func(ctx context.Context, j *job) error { return o.clone(ctx, j, o.any(j)) }
	case r < 11:
		return "rollback", func(ctx context.Context, j *job) error { return o.rollBack(ctx, j, o.any(j)) }
	case r < 13:
		return "scrub", o.scrub
	}
	return "growth", o.grow
}

// clean removes leftover clones, which prevent the removal of their snapshots.
func (o *operator) clean(ctx context.Context) {
	o.leftoverClones = slices.DeleteFunc(o.leftoverClones, func(name string) bool {
		_, err := o.argon(ctx, "volume", "rm", name)
		return err == nil || isNotFound(err)
	})
}

func (o *operator) any(j *job) string {
	names := slices.Sorted(maps.Keys(o.snapshots[j]))
	return names[o.rng.IntN(len(names))]
}

// argon runs an argon command. It prefers a server that has no active fault.
func (o *operator) argon(ctx context.Context, args ...string) (string, error) {
	all := o.w.Servers()
	s := all[o.rng.IntN(len(all))]
	for _, other := range all {
		if o.w.hasFault(s.Name) {
			s = other
		}
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	return s.Exec(ctx, args...)
}

func (o *operator) name(kind string) string {
	o.named++
	return fmt.Sprint(kind, o.named)
}

func (o *operator) snapshot(ctx context.Context, j *job) error {
	name, cuts := o.name("s"), o.w.cuts.Load()
	p := j.ledger.BeginSnapshot()
	_, err := o.argon(ctx, "snapshot", "create", j.name, name)
	p.Close()
	if err != nil {
		return err
	}
	if o.w.cuts.Load() != cuts {
		p = nil // A power cut during the snapshot makes its contents unpredictable.
	}
	o.snapshots[j][name] = p
	return nil
}

func (o *operator) remove(ctx context.Context, j *job, name string) error {
	if _, err := o.argon(ctx, "snapshot", "rm", j.name, name); err != nil && !isNotFound(err) {
		return err
	}
	delete(o.snapshots[j], name)
	return nil
}

// isNotFound reports whether a removal failed because the object does not exist, as happens when an
// earlier attempt succeeded without a response.
func isNotFound(err error) bool {
	return strings.Contains(err.Error(), "has no snapshot") || strings.Contains(err.Error(), "does not exist")
}

// clone creates a volume from a snapshot and verifies it on a random server. The clone is removed
// later.
func (o *operator) clone(ctx context.Context, j *job, name string) error {
	clone := o.name("c")
	o.leftoverClones = append(o.leftoverClones, clone) // removed by run
	if _, err := o.argon(ctx, "volume", "create", clone, "--snapshot", j.name+"/"+name); err != nil {
		return err
	}
	all := o.w.Servers()
	return o.verifyClone(ctx, all[o.rng.IntN(len(all))], clone, j, name)
}

// rollBack pauses the job and rolls its volume back to a snapshot. If the command fails, the
// outcome is unknown.
func (o *operator) rollBack(ctx context.Context, j *job, name string) error {
	p := o.snapshots[j][name]
	if p == nil {
		return nil
	}
	defer j.pause()()
	var err error
	for tries := 0; tries < 20; tries++ {
		if _, err = o.argon(ctx, "snapshot", "rollback", j.name, name); err == nil || !strings.Contains(err.Error(), "in use") {
			break
		}
		sleep(ctx, 500*time.Millisecond) // the volume is still being detached
	}
	if err != nil && strings.Contains(err.Error(), "in use") {
		return err
	}
	p.Restore(err == nil)
	j.fio.pending = false
	return err
}

// scrub compares the replicas, which must be identical despite any faults.
func (o *operator) scrub(ctx context.Context, j *job) error {
	out, err := o.argon(ctx, "volume", "scrub", j.name, "--wait")
	switch {
	case err != nil && strings.Contains(err.Error(), "no replica is known to be good"):
		return fmt.Errorf("%w: %w", ErrViolation, err)
	case err == nil && !strings.Contains(out, ", 0 repaired"):
		return fmt.Errorf("%w: %s", ErrViolation, out)
	}
	return err
}

// verifyClone reads the part of a clone that the Ledger tracks, and checks it against the expected
// contents of the snapshot.
func (o *operator) verifyClone(ctx context.Context, s *devcluster.Server, clone string, j *job, name string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	c, err := connect(ctx, s, clone)
	if err != nil {
		return err
	}
	defer c.close()
	client, err := c.dial(ctx)
	if err != nil {
		return err
	}
	defer client.Abort()
	defer context.AfterFunc(ctx, client.Abort)()
	data := make([]byte, ledgerSize)
	for off := 0; off < len(data); off += 1 << 20 {
		if _, err := client.ReadAt(data[off:off+1<<20], int64(off)); err != nil {
			return classifyError(err)
		}
	}
	p := o.snapshots[j][name]
	if p == nil {
		return nil
	}
	if err := p.Check(data); err != nil {
		return fmt.Errorf("%w: snapshot %s, read on %s: %w", ErrViolation, name, s.Name, err)
	}
	return nil
}

func (o *operator) grow(ctx context.Context, j *job) error {
	if j.size >= maxSize {
		return nil
	}
	if _, err := o.argon(ctx, "volume", "resize", j.name, fmt.Sprintf("%dB", j.size+growBy)); err != nil {
		return err
	}
	j.size += growBy
	return nil
}

// check verifies every remaining snapshot on each server that has a replica of its volume.
func (o *operator) check(ctx context.Context, j *job) error {
	for _, name := range slices.Sorted(maps.Keys(o.snapshots[j])) {
		clone := o.name("c")
		o.w.Argon(o.w.S(1), "volume", "create", clone, "--snapshot", j.name+"/"+name)
		o.w.Healthy(o.w.S(1), clone)
		v, err := o.w.Volume(o.w.S(1), clone)
		if err != nil {
			return err
		}
		for _, r := range v.GetStatus().GetReplicas() {
			s := o.w.ByID(o.w.S(1), r.GetServerId())
			o.w.Eventually(clone+" was read on "+s.Name, func() bool {
				err = o.verifyClone(ctx, s, clone, j, name)
				return err == nil || errors.Is(err, ErrViolation)
			})
			if err != nil {
				return err
			}
		}
		// The clone may briefly remain connected.
		o.w.Eventually(clone+" can be removed", func() bool {
			_, err := o.argon(ctx, "volume", "rm", clone)
			return err == nil || isNotFound(err)
		})
	}
	return nil
}
