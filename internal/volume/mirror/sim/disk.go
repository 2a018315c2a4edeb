package sim

import (
	"syscall"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file simulates the failure of one of a server's two disks. The server's process, any primary
// on the server and the other disk keep working.

// siblingDisk returns the other disk of the same server, or nil if there is none.
func (s *server) siblingDisk() *server {
	if !s.w.twoDisks || s.number > 2 {
		return nil
	}
	return s.w.servers[2-s.number]
}

// killDisk makes every read, write and sync on the disk fail for a while, provided that another
// in-sync replica is intact. Unlike after breakDisk, the affected replica cannot record the failure
// on its own disk.
func (s *server) killDisk() bool {
	if s.siblingDisk() == nil || !s.up || s.dead || s.diskBroken || !s.w.hasOtherIntactReplica(s) {
		return false
	}
	s.w.trace("disk %d of %s dies", s.number, s.name)
	s.dead, s.diskBroken, s.refused = true, true, false
	s.w.after(s.w.between(50*time.Millisecond, 6*time.Second), s.reviveDisk)
	return true
}

// reviveDisk undoes killDisk. A disk that received no I/O in the meantime is unaffected.
func (s *server) reviveDisk() {
	if !s.dead {
		return
	}
	s.w.trace("disk %d of %s recovers", s.number, s.name)
	s.dead, s.diskBroken = false, s.refused
}

// countDiskOnlyFailures counts the replicas that left the in-sync set because of a dead disk while
// another replica on the same server stayed in it.
func (w *world) countDiskOnlyFailures(before, after *catalogv1.Volume) {
	in := func(v *catalogv1.Volume, s *server) bool {
		return s.number <= len(v.GetReplicas()) && v.GetReplicas()[s.number-1].GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	}
	for _, s := range w.servers {
		if s.dead && s.up && in(before, s) && !in(after, s) && in(after, s.siblingDisk()) {
			w.stats.DiskOnlyFailures++
		}
	}
}

// disk wraps a server's file system and fails I/O while the disk is dead.
type disk struct {
	layer.FS
	s *server
}

type diskFile struct {
	layer.File
	s *server
}

func (d disk) Open(name string, create bool) (layer.File, error) {
	f, err := d.FS.Open(name, create)
	if err != nil {
		return nil, err
	}
	return diskFile{f, d.s}, nil
}

func (f diskFile) refuses() bool {
	f.s.refused = f.s.refused || f.s.dead
	return f.s.dead
}

func (f diskFile) ReadAt(p []byte, off int64) (int, error) {
	if f.refuses() {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, off)
}

func (f diskFile) WriteAt(p []byte, off int64) (int, error) {
	if f.refuses() {
		return 0, syscall.EIO
	}
	return f.File.WriteAt(p, off)
}

func (f diskFile) Sync() error {
	if f.refuses() {
		return syscall.EIO
	}
	return f.File.Sync()
}
