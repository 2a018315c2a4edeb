package sim

import (
	"syscall"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume/layer"
)

// This file lets one of a server's two disks die, while its process, its holder and its other disk go on.

// twin is the other disk of its server; nil if there is none.
func (s *server) twin() *server {
	if !s.w.twins || s.number > 2 {
		return nil
	}
	return s.w.servers[2-s.number]
}

// killDisk has every read, write and sync fail for a while, if another replica in sync is whole. Unlike with
// breakDisk, the replica can't write down that it has failed.
func (s *server) killDisk() bool {
	if s.twin() == nil || !s.up || s.dead || s.diskBroken || !s.w.spare(s) {
		return false
	}
	s.w.trace("disk %d of %s dies", s.number, s.name)
	s.dead, s.diskBroken, s.refused = true, true, false
	s.w.after(s.w.between(50*time.Millisecond, 6*time.Second), s.reviveDisk)
	return true
}

// reviveDisk ends that. A disk that nobody has asked meanwhile is as good as before.
func (s *server) reviveDisk() {
	if !s.dead {
		return
	}
	s.w.trace("disk %d of %s works again", s.number, s.name)
	s.dead, s.diskBroken = false, s.refused
}

// countAlone counts the replicas that have left the set with a dead disk, beside one on their server that stays.
func (w *world) countAlone(before, after *argonv1.Volume) {
	in := func(v *argonv1.Volume, s *server) bool {
		return s.number <= len(v.GetReplicas()) && v.GetReplicas()[s.number-1].GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC
	}
	for _, s := range w.servers {
		if s.dead && s.up && in(before, s) && !in(after, s) && in(after, s.twin()) {
			w.stats.DiedAlone++
		}
	}
}

// disk is a server's file system, as long as that answers.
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
