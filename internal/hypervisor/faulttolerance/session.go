package faulttolerance

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// A guest runs for maxInterval between two checkpoints. The interval shrinks for as long as a checkpoint carries more
	// than targetBytes.
	minInterval, maxInterval = 2 * time.Millisecond, 35 * time.Millisecond
	targetBytes              = 32 << 20
	// syncBytes is how much more of the memory each checkpoint covers, until the standby has all of it.
	syncBytes = 16 << 20
	// latencyWindow is the time over which Stats.Latency is smoothed.
	latencyWindow = 2 * time.Second
	// maxUndoReads limits the buffers for the undo log. A request to write zeros brings no buffer that would bound them.
	maxUndoReads = 16
)

// Packets holds the packets that a guest sends.
type Packets interface {
	// Mark returns a function that releases the packets since the last Mark.
	Mark() (release func())
}

// Options configures a Session.
type Options struct {
	// Conn leads to Standby.Serve. The Session closes it.
	Conn    net.Conn
	Guest   hypervisor.Tracker
	Packets Packets
	Disks   []volume.Device
	// Timeout is how long the standby may be silent, and how far it may fall behind a link of the minimum speed.
	Timeout time.Duration
}

// Session protects a guest with one standby. It is safe for concurrent use.
type Session struct {
	guest   hypervisor.Tracker
	packets Packets
	stream  *stream
	disks   []*disk
	// closed is canceled when the held effects must never happen.
	closed context.Context
	cancel context.CancelFunc
	// urgent requests a checkpoint ahead of time.
	urgent chan struct{}
	// undoReads holds one element for each buffer that is in use for the undo log.
	undoReads chan struct{}
	tasks     sync.WaitGroup

	mu    sync.Mutex
	stats Stats
	// undoBytes is the size of the undo log since the last checkpoint.
	undoBytes int64
}

// Stats describes the cost of a Session.
type Stats struct {
	Checkpoints, SentBytes uint64
	// Paused is the total time for which the guest was paused, and Latency the recent mean delay of a packet.
	Paused, Latency time.Duration
}

// NewSession returns a Session that has not started. The caller must route the guest's requests through Disk, and then call Run.
// The guest's held writes fail once ctx is done.
func NewSession(ctx context.Context, o Options) *Session {
	s := &Session{guest: o.Guest, packets: o.Packets, stream: newStream(o.Conn, o.Timeout)}
	s.urgent, s.undoReads = make(chan struct{}, 1), make(chan struct{}, maxUndoReads)
	s.closed, s.cancel = context.WithCancel(ctx)
	for i, d := range o.Disks {
		s.disks = append(s.disks, &disk{Device: d, session: s, index: uint8(i)})
	}
	return s
}

// Disk returns the device through which the guest must access the disk with the given index. After the standby's removal, the
// device only forwards requests.
func (s *Session) Disk(index int) volume.Device { return s.disks[index] }

// Protected returns a channel that is closed once the catalog may call the standby valid.
func (s *Session) Protected() <-chan struct{} { return s.stream.protected }

// Failed returns a channel that is closed when the stream has ended. The guest's packets and writes then wait for Observe.
func (s *Session) Failed() <-chan struct{} { return s.stream.failed }

// Err returns the reason for the end of the stream, or nil.
func (s *Session) Err() error {
	s.stream.mu.Lock()
	defer s.stream.mu.Unlock()
	return s.stream.err
}

// Stats returns the figures since the start.
func (s *Session) Stats() Stats {
	s.mu.Lock()
	stats := s.stats
	s.mu.Unlock()
	s.stream.mu.Lock()
	defer s.stream.mu.Unlock()
	stats.SentBytes = s.stream.sentBytes
	return stats
}

// ErrCapture matches the error of a Session whose guest has failed, instead of its standby.
var ErrCapture = errors.New("take a checkpoint")

var errEnded = errors.New("the standby is no longer needed")

// Observe takes a version of the machine's record, and reports whether the guest may continue without the standby. The caller
// must then release the packets that are still held. The Session ends if the record does not name the standby.
func (s *Session) Observe(r commit.Record) (alone bool) {
	if r.Named {
		return false
	}
	s.stream.fail(errEnded)
	if alone = s.stream.observe(r); !alone {
		s.cancel()
	}
	return alone
}

// Run takes checkpoints. It returns once Observe or the context of NewSession has ended the Session.
func (s *Session) Run() {
	defer context.AfterFunc(s.closed, func() { s.stream.fail(errEnded) })()
	streaming, stop := context.WithCancel(s.closed)
	s.tasks.Go(s.stream.read)
	s.tasks.Go(s.stream.write)
	s.tasks.Go(func() {
		<-s.stream.failed
		stop()
		splice.Reset(s.stream.conn) // Closing a TLS connection would wait for a standby that hangs.
	})
	s.stream.fail(s.checkpoints(streaming))
	_ = s.stream.hold((*commit.Primary[permit]).Packets).await(s.closed)
	s.tasks.Wait()
}

// progress is the state that one checkpoint hands to the next.
type progress struct {
	// covered is the part of the memory that the standby has, and devices the device state that it has.
	covered int64
	devices []byte
	// released is closed once the packets before the checkpoint have left.
	released permit
	resumed  time.Time
	buffer   []byte
}

func (s *Session) checkpoints(ctx context.Context) error {
	p := &progress{released: make(permit), resumed: time.Now(), buffer: make([]byte, commit.MaxLen)}
	close(p.released)
	for interval := maxInterval; ; {
		select {
		case <-time.After(interval):
		case <-s.urgent:
		case <-ctx.Done():
			return ctx.Err()
		}
		var copied int64
		began := time.Now()
		taken, err := s.guest.Capture(ctx, func(devices []byte) (err error) {
			copied, err = s.checkpoint(ctx, p, devices, began)
			return err
		})
		if err != nil {
			return fmt.Errorf("%w: %w", ErrCapture, err)
		}
		if p.resumed = time.Now(); taken {
			s.count(func(t *Stats) { t.Checkpoints, t.Paused = t.Checkpoints+1, t.Paused+p.resumed.Sub(began) })
		}
		interval = nextInterval(interval, copied)
	}
}

// nextInterval returns the time for which a guest may run, given the memory that it has written to in the last interval.
func nextInterval(last time.Duration, written int64) time.Duration {
	fitting := time.Duration(float64(last) * targetBytes / float64(max(written, 1)))
	return max(minInterval, min(fitting, 2*last, maxInterval))
}

// checkpoint sends the changes of a paused guest, and returns the number of bytes of memory that it has read.
func (s *Session) checkpoint(ctx context.Context, p *progress, devices []byte, paused time.Time) (copied int64, err error) {
	if err := p.released.await(ctx); err != nil { // The guest stays paused if it is faster than the link.
		return 0, err
	}
	p.covered = min(p.covered+syncBytes, s.guest.Size())
	if copied, err = s.sendMemory(p); err != nil {
		return 0, err
	}
	for m := range split(commit.Message{Kind: commit.Devices}, devices, p.devices) {
		s.stream.send(m)
	}
	s.stream.send(commit.Message{Kind: commit.Commit, Off: int64(len(devices)), Complete: p.covered == s.guest.Size()})
	s.count(func(*Stats) { s.undoBytes = 0 })
	meanSend := paused.Add(-paused.Sub(p.resumed) / 2)
	p.devices, p.released = devices, s.releaseLater(meanSend)
	return copied, nil
}

func (s *Session) sendMemory(p *progress) (copied int64, err error) {
	written, err := s.guest.Written(p.covered)
	if err != nil {
		return 0, err
	}
	for _, r := range written {
		for off := r.Off; off < r.Off+r.Len; off += commit.MaxLen {
			data := p.buffer[:min(r.Off+r.Len-off, commit.MaxLen)]
			if _, err := s.guest.ReadAt(data, off); err != nil {
				return 0, fmt.Errorf("read the guest's memory: %w", err)
			}
			for m := range split(commit.Message{Kind: commit.Memory, Off: off}, data, nil) {
				s.stream.send(m)
			}
		}
		copied += r.Len
	}
	return copied, nil
}

// releaseLater releases the packets and the trims of a paused guest once the standby has acknowledged the last Commit. The
// result is closed after the packets have left.
func (s *Session) releaseLater(meanSend time.Time) permit {
	release, released := s.packets.Mark(), make(permit)
	for _, d := range s.disks {
		d.markTrims()
	}
	acknowledged := s.stream.hold((*commit.Primary[permit]).Packets)
	s.tasks.Go(func() {
		if acknowledged.await(s.closed) != nil {
			return
		}
		release()
		s.count(func(t *Stats) {
			delay := time.Since(meanSend)
			weight := min(time.Duration(t.Checkpoints+1), max(1, latencyWindow/max(delay, 1)))
			t.Latency += (delay - t.Latency) / weight
		})
		for _, d := range s.disks {
			d.commitTrims()
		}
		close(released)
		for _, d := range s.disks {
			d.runTrims()
		}
	})
	return released
}

// count calls change with mu held.
func (s *Session) count(change func(*Stats)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.stats)
}

// log appends to the standby's undo log, which only a checkpoint truncates.
func (s *Session) log(m commit.Message) {
	s.stream.send(m)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.undoBytes += m.Cost(); s.undoBytes >= targetBytes {
		select {
		case s.urgent <- struct{}{}:
		default:
		}
	}
}
