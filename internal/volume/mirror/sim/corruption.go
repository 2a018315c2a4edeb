package sim

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
)

// This file makes disks return wrong data. A run with corruption stays out of the windows that
// docs/internals/replication.md lists under "Limits of the checksums":
//
//   - A disk is corrupted only once it has recomputed its checksums, and does not lose power afterwards.
//   - Each disk has faults in one kind of file, so data and checksums never go back in time together.
//   - A disk has only one fault in its tables or its superblock, so one of their two copies is unaffected.

// corrupt injects one corruption and schedules the next.
func (w *world) corrupt() {
	if w.quiet {
		return
	}
	w.servers[w.rng.IntN(len(w.catalog.volume.GetReplicas()))].corrupt()
	w.after(w.between(10*time.Millisecond, time.Second), w.corrupt)
}

func (s *server) corrupt() {
	if !s.up {
		return
	}
	w := s.w
	if r, err := s.store.Get(volumeID, uint32(s.number)); err != nil || r.Unverified() {
		return
	}
	kinds := []string{".data", ".data", ".data", ".xxh3", ".table", "superblock"}
	if s.corrupted == ".table" || s.corrupted == "superblock" {
		return
	}
	kind := cmp.Or(s.corrupted, kinds[w.rng.IntN(len(kinds))])
	dir := fmt.Sprintf("/volumes/%s/%d/", volumeID, s.number)
	names, _ := s.fs.ReadDir(dir)
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasSuffix(name, kind) || name == "sentinel.xxh3" })
	name, how := dir+names[w.rng.IntN(len(names))], simfs.Corruption(w.rng.IntN(int(simfs.Corruptions)))
	if kind == ".data" && w.based && w.chance(0.2) {
		name = imageFile
	}
	if s.fs.Corrupt(name, how) {
		w.trace("corruption %d in %s on %s", how, name, s.name)
		s.corrupted, w.corruptionInjected = kind, true
		w.stats.Corruptions++
	}
}

// mayLosePower reports whether none of the server's disks has been corrupted.
func (s *server) mayLosePower() bool {
	return !slices.ContainsFunc(s.w.servers, func(d *server) bool { return d.name == s.name && d.corrupted != "" })
}

// excused reports whether an injected corruption explains a failed read.
func (s *server) excused(err error) bool {
	return err != nil && (s.corrupted == ".table" || s.w.opts.Corruption && s.w.corruptionInjected && errors.Is(err, volume.ErrDamaged))
}

// recompute simulates a server's agent computing the checksums that a power failure has invalidated.
func (s *server) recompute() error {
	r, err := s.store.Get(volumeID, uint32(s.number))
	if err == nil && r.Unverified() {
		_, err = r.Recompute()
	}
	return err
}
