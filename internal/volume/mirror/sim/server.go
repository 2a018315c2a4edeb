package sim

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/layer"
	"github.com/argon-cluster/argon/internal/volume/layer/simfs"
	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/replica"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

const (
	clusterID = "cluster"
	volumeID  = "volume"
)

// server simulates one server's disk, replica store and process. Two server values with the same
// name represent two disks of one server. Each disk can return errors, die, hang or fill up on its
// own, but both share the process and the network links.
type server struct {
	w      *world
	number int // starts at 1; also the ID of its replica
	name   string
	fs     *simfs.FS
	boot   int // kernel boot counter
	run    int // process start counter
	// runFS holds the run directory, which a reboot clears. booted is the time of the last boot.
	runFS  *simfs.FS
	booted time.Duration
	up     bool
	store  *replica.Store
	// view is the volume record as the server's agent last saw it.
	view *catalogv1.Volume

	// lostPower is true if the replica lost unsynced writes and has not rejoined the in-sync set
	// since.
	lostPower bool
	// diskBroken is true if the simulation injected a disk fault that the replica must detect (rule
	// I8).
	diskBroken bool
	// corrupted is the suffix of the files that the disk has corrupted, if any.
	corrupted string
	// The dead field is true while the disk fails all I/O. The refused field becomes true once a
	// request has reached the dead disk and failed.
	dead, refused bool
	// The hangs field is true while the disk is unresponsive. The waiting field holds the requests
	// that have arrived during the hang.
	hangs   bool
	waiting []func()
}

func newServer(w *world, number int) *server {
	return &server{
		w: w, number: number, name: fmt.Sprintf("s%d", number), up: true, boot: 1, run: 1, runFS: simfs.New(nil), booted: -time.Hour,
		fs: simfs.New(rand.New(rand.NewPCG(w.opts.Seed, uint64(number)))),
	}
}

func (s *server) open() error {
	var fs layer.FS = s.fs
	if s.w.twoDisks {
		fs = disk{fs, s}
	}
	store, err := replica.Open(replica.Options{
		FS: fs, Dir: "/volumes", ClusterID: clusterID, BootID: fmt.Sprintf("%s-boot-%d", s.name, s.boot),
		RegionSize: grain, Images: func(string) string { return imageFile }, Log: slog.New(slog.DiscardHandler), Hooks: s.w.opts.Hooks,
		Promises: s.promiseOptions(),
	})
	s.store = store
	return err
}

// observe delivers a volume record to the agent.
func (s *server) observe(v *catalogv1.Volume) {
	if v.GetMeta().GetRevision() > s.view.GetMeta().GetRevision() {
		s.view = v
	}
}

// crash kills the server's process and, if power is true, discards its unsynced writes. The server
// restarts after a while.
func (s *server) crash(power bool) {
	s.eachDisk(func(d *server) { d.crashDisk(power && s.mayLosePower()) })
}

func (s *server) eachDisk(do func(*server)) {
	for _, d := range s.w.servers {
		if d.name == s.name {
			do(d)
		}
	}
}

func (s *server) crashDisk(power bool) {
	if !s.up {
		if power { // already down; now it also loses unsynced writes
			s.losePower()
		}
		return
	}
	s.w.trace("%s crashes, power: %v", s.name, power)
	s.up = false
	s.store, s.hangs, s.waiting = nil, false, nil
	for _, h := range s.w.primaries {
		if h.server == s && !h.over {
			h.over = true
			s.w.ended(h)
		}
		for _, c := range h.conns {
			if c.server == s {
				s.w.after(s.w.between(0, 300*time.Millisecond), func() { c.close(false) })
			}
		}
	}
	if power {
		s.losePower()
	}
	s.w.after(s.w.between(100*time.Millisecond, 6*time.Second), s.start)
}

// repairDisk cancels an injected fault that has not triggered yet.
func (s *server) repairDisk() {
	s.reviveDisk()
	if s.fs.FailWrite || s.fs.FailSync {
		s.diskBroken = false
	}
	s.fs.FailWrite, s.fs.FailSync = false, false
}

func (s *server) losePower() {
	s.boot++
	s.runFS, s.booted = simfs.New(nil), s.w.now
	s.repairDisk()
	s.fs.Crash()
	s.w.powerLost(s)
}

func (s *server) start() { s.eachDisk((*server).startDisk) }

func (s *server) startDisk() {
	if s.up {
		return
	}
	s.run++
	s.up = true
	s.repairDisk() // a disk that fails on open is equivalent to an absent disk
	if err := s.open(); err != nil {
		s.w.fail("%s: open replicas: %w", s.name, err)
		return
	}
	if _, err := s.store.Get(volumeID, uint32(s.number)); err != nil {
		s.w.fail("%s lost its replica in a crash: %w", s.name, err)
	}
	s.w.trace("%s is up", s.name)
}

// rot corrupts one byte of the replica's data at or after off.
func (s *server) rot(off int64) error {
	name := fmt.Sprintf("/volumes/%s/%d/layer-00000000.data", volumeID, s.number)
	f, err := s.fs.Open(name, false)
	if err != nil {
		return err
	}
	start, _, ok, err := f.NextData(off)
	if !ok || err != nil {
		return fmt.Errorf("no data at %d: %w", off, err)
	}
	return s.fs.Rot(name, start+100)
}

// fillDisk makes the disk full for a while.
func (s *server) fillDisk() {
	s.w.trace("disk of %s full", s.name)
	s.fs.Full = true
	s.w.after(s.w.between(50*time.Millisecond, 3*time.Second), func() { s.fs.Full = false })
}

// breakDisk makes one write or sync fail, provided that another in-sync replica is intact.
func (s *server) breakDisk() {
	if s.diskBroken || !s.w.hasOtherIntactReplica(s) {
		return
	}
	s.diskBroken = true
	if s.w.chance(0.5) {
		s.w.trace("next sync on %s will fail", s.name)
		s.fs.FailSync = true
	} else {
		s.w.trace("next write on %s will fail", s.name)
		s.fs.FailWrite = true
	}
}

// hasOtherIntactReplica reports whether an in-sync replica other than the server's is intact.
func (w *world) hasOtherIntactReplica(s *server) bool {
	return slices.ContainsFunc(w.catalog.volume.GetReplicas(), func(r *argonv1.Replica) bool {
		other := w.servers[r.GetId()-1]
		return other != s && r.GetState() == argonv1.ReplicaState_REPLICA_STATE_IN_SYNC &&
			other.up && !other.lostPower && !other.diskBroken
	})
}

// lost reports whether no in-sync replica can be trusted, which requires operator intervention.
func (w *world) lost() bool {
	if w.needsPromotion {
		return true
	}
	broken := false
	for _, r := range w.catalog.volume.GetReplicas() {
		if r.GetState() != argonv1.ReplicaState_REPLICA_STATE_IN_SYNC {
			continue
		}
		s := w.servers[r.GetId()-1]
		mayFail := s.diskBroken || s.corrupted == ".table" && s.failed()
		if !s.lostPower && !mayFail {
			return false
		}
		broken = broken || mayFail
	}
	return broken
}

// failed reports whether the replica has taken itself out of service.
func (s *server) failed() bool {
	return s.up && slices.ContainsFunc(s.store.List(), func(i replica.Info) bool { return i.Health == wire.Failed })
}

// conn is a connection between a primary and a replica, with its session. Messages are executed and
// answered in any order.
type conn struct {
	h       *primary
	server  *server
	run     int
	peer    uint32
	session uint64 // the primary's session number; 0 until connected
	sess    *replica.Session
	open    bool
}

const dialPause = 100 * time.Millisecond

// dial connects to a replica, and retries until it succeeds or the primary's state machine no
// longer wants the connection.
func (h *primary) dial(peer uint32) {
	w := h.w
	if !h.alive() || !h.dials[peer] {
		return
	}
	if c := h.conns[peer]; c != nil && c.open {
		return
	}
	s := w.servers[peer-1]
	again := func() { w.after(dialPause, func() { h.dial(peer) }) }
	w.after(w.delay(), func() {
		if !w.reachable(h.server.number, s.number) || !w.reachable(s.number, h.server.number) || !s.up || s.hangs {
			again()
			return
		}
		r, err := s.store.Get(volumeID, peer)
		if err != nil {
			again()
			return
		}
		sess, info, err := r.Seal(h.epoch, h.server.name)
		w.trace("%s sealed in epoch %d for primary %d: incarnation %d, health %d, %v",
			s.name, h.epoch, h.number, info.Incarnation, info.Health, err)
		c := &conn{h: h, server: s, run: s.run, peer: peer, sess: sess, open: err == nil}
		w.after(w.delay(), func() { h.dialled(c, info, err, again) })
	})
}

// dialled handles the result of a dial on the primary's side.
func (h *primary) dialled(c *conn, info wire.Info, err error, again func()) {
	if !h.alive() {
		return
	}
	var sealed *wire.SealedError
	switch {
	case errors.As(err, &sealed):
		h.refused(c.peer, sealed.Epoch, again)
	case err != nil || !c.open || c.server.run != c.run:
		again()
	default:
		h.next++
		c.session = h.next
		h.conns[c.peer] = c
		h.do(func(now time.Duration) []mirror.Effect { return h.core.PeerUp(now, c.peer, c.session, info) })
	}
}

// The refused method is called when a replica rejects the primary because the replica is sealed in
// a higher epoch. The method reads the catalog to find out whether a newer primary has taken over.
func (h *primary) refused(peer uint32, sealed uint64, again func()) {
	h.w.catalog.get(h.alive, func(v *catalogv1.Volume) {
		h.do(func(now time.Duration) []mirror.Effect {
			if v.GetEpoch() != h.epoch {
				return h.core.Deposed(now, volume.ErrDeposed)
			}
			return h.core.PeerAhead(now, peer, sealed)
		})
		again()
	})
}

// close closes the connection. Messages that have not executed are dropped, and executed messages
// get no response.
func (c *conn) close(clean bool) {
	if !c.open {
		return
	}
	c.open = false
	h, w := c.h, c.h.w
	stuck := c.server.hangs && c.isLocal()
	if c.server.up && c.server.run == c.run && !c.server.hangs {
		_ = c.sess.Close(clean) // the next open detects anything that Close failed to record
	}
	w.after(0, func() {
		h.do(func(now time.Duration) []mirror.Effect { return h.core.PeerDown(now, c.peer, c.session, stuck) })
		h.dial(c.peer)
	})
}

// breakLater closes the connection after a random delay if it is still partitioned.
func (c *conn) breakLater() {
	c.h.w.after(c.h.w.between(100*time.Millisecond, 3*time.Second), func() {
		if !c.connected() {
			c.close(false)
		}
	})
}

func (c *conn) connected() bool {
	a, b := c.h.server.number, c.server.number
	return c.h.w.reachable(a, b) && c.h.w.reachable(b, a)
}

// send delivers a message to the replica and returns its response to the primary.
func (h *primary) send(e mirror.Effect) {
	c := h.conns[e.Peer]
	if c == nil || c.session != e.Session || !c.open {
		return
	}
	h.w.after(h.w.delay(), func() { c.deliver(e) })
}

func (c *conn) deliver(e mirror.Effect) {
	w := c.h.w
	if !c.open || c.server.run != c.run || !c.server.up {
		return
	}
	if !w.reachable(c.h.server.number, c.server.number) {
		c.breakLater()
		w.after(50*time.Millisecond, func() { c.deliver(e) })
		return
	}
	if c.server.hangs {
		c.wait(e)
		return
	}
	buf := e.Data
	if e.Verb.Reads() {
		buf = make([]byte, len(e.Data))
	}
	info, err := c.execute(e, buf)
	if errors.Is(err, wire.ErrSessionOver) {
		c.close(false)
		return
	}
	w.after(w.delay(), func() { c.respond(e, buf, info, err) })
}

// execute runs an effect's message on the replica, using buf as its data.
func (c *conn) execute(e mirror.Effect, buf []byte) (info wire.Info, err error) {
	m := e.Message
	m.Data = buf
	info, err = c.sess.Do(&m)
	if c.server.corrupted == ".table" && wire.StatusOf(err) == wire.Broken {
		c.server.diskBroken = true // The replica no longer knows where its blocks are.
	}
	if errors.Is(err, volume.ErrDamaged) && !c.h.w.corruptionInjected {
		c.h.w.fail("false checksum mismatch on %s: %w", c.server.name, err)
	}
	switch {
	case e.Verb != wire.BeginSync || err != nil:
	case info.Emptied:
		c.server.diskBroken = false // the replica now has new files, so the injected fault no longer affects it
		c.h.w.stats.Whole++
	default:
		c.h.w.stats.Partial++
	}
	return info, err
}

func (c *conn) respond(e mirror.Effect, buf []byte, info wire.Info, err error) {
	w := c.h.w
	if !c.open {
		return
	}
	if !w.reachable(c.server.number, c.h.server.number) {
		c.breakLater()
		w.after(50*time.Millisecond, func() { c.respond(e, buf, info, err) })
		return
	}
	if e.Verb.Reads() && err == nil {
		copy(e.Data, buf)
	}
	c.h.do(func(now time.Duration) []mirror.Effect {
		return c.h.core.Reply(now, c.peer, c.session, e.ID, info, err)
	})
}

// content returns all of a replica's data, read through a new session.
func (s *server) content(epoch uint64) ([]byte, wire.Health, error) {
	r, err := s.store.Get(volumeID, uint32(s.number))
	if err != nil {
		return nil, 0, err
	}
	sess, info, err := r.Seal(epoch, s.name)
	if err != nil {
		return nil, 0, err
	}
	b := make([]byte, r.Info().Size)
	return b, info.Health, sess.ReadAt(b, 0)
}
