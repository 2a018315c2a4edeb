package faulttolerance

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/splice"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/faulttolerance/commit"
	"github.com/argon-cluster/argon/internal/volume"
)

// acknowledgeBytes is the cost of the messages after which a standby reports progress, even if no effect waits for them.
const acknowledgeBytes = 256 << 10

// Standby holds the last checkpoint of a guest that runs on another server, which may be hostile. It is safe for concurrent use.
type Standby struct {
	mu     sync.Mutex
	core   commit.Standby
	memory *os.File
	served bool
	// damage is set if the memory no longer matches a checkpoint.
	damage error
	// closing ends the application of a checkpoint, which a hostile primary can make long.
	closing atomic.Bool
}

// NewStandby returns an empty Standby, which the caller must close. It uses up to the sum of the limits in memory.
func NewStandby(limits commit.Limits) (*Standby, error) {
	memory, err := hypervisor.NewMemoryFile(limits.MemoryBytes)
	if err != nil {
		return nil, err
	}
	return &Standby{core: commit.Standby{Limits: limits}, memory: memory}, nil
}

// Close frees the memory, unless a guest uses it. Serve returns at the next message.
func (s *Standby) Close() {
	s.closing.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.memory.Close()
	s.core, s.damage = commit.Standby{}, os.ErrClosed
}

// Serve receives the stream of one Session until it ends or ctx is done, and closes conn. Only the first call succeeds.
func (s *Standby) Serve(ctx context.Context, conn net.Conn) error {
	defer splice.Reset(conn)
	defer context.AfterFunc(ctx, func() { splice.Reset(conn) })()
	s.mu.Lock()
	again := s.served
	s.served = true
	s.mu.Unlock()
	if again {
		return errors.New("the standby has had a stream before")
	}
	r := bufio.NewReaderSize(conn, acknowledgeBytes)
	for unreported := int64(0); ; {
		m, err := readMessage(r)
		if err != nil {
			return fmt.Errorf("receive checkpoints: %w", err)
		}
		count, err := s.receive(m)
		if err != nil {
			return err
		}
		// An effect waits for all messages before it, whatever the type of the last one.
		if unreported += m.Cost(); r.Buffered() > 0 && unreported < acknowledgeBytes {
			continue
		}
		if unreported = 0; binary.Write(conn, binary.BigEndian, count) != nil {
			return errors.New("the connection to the primary was lost")
		}
	}
}

func (s *Standby) receive(m commit.Message) (count uint64, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.damage != nil {
		return 0, s.damage
	}
	count, pages, err := s.core.Receive(m)
	for _, p := range pages {
		if err := s.apply(p); err != nil {
			s.damage = fmt.Errorf("update the standby's memory: %w", err)
			return 0, s.damage
		}
	}
	return count, err
}

func (s *Standby) apply(m commit.Message) error {
	if s.closing.Load() {
		return os.ErrClosed
	}
	if m.Data == nil {
		return unix.Fallocate(int(s.memory.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, m.Off, m.Len)
	}
	_, err := s.memory.WriteAt(m.Data, m.Off)
	return err
}

// TakeOver ends the stream, and rolls the disks back to the last checkpoint. The former primary must have lost its access to
// them. It returns the guest's state, whose memory belongs to the Standby. Call it at most once: a second rollback would pass
// through states that are not crash-consistent.
func (s *Standby) TakeOver(ctx context.Context, disks []volume.Device) (hypervisor.State, error) {
	s.mu.Lock()
	takeover, err := s.core.Seal()
	damage, want := s.damage, s.core.Limits.Disks
	s.mu.Unlock()
	if err = errors.Join(damage, err); err != nil {
		return hypervisor.State{}, err
	}
	if len(disks) != want {
		return hypervisor.State{}, fmt.Errorf("the machine has %d disks, but its checkpoint has %d", len(disks), want)
	}
	if err := rollBack(ctx, takeover.Rollback, disks); err != nil {
		return hypervisor.State{}, fmt.Errorf("roll the disks back to the checkpoint: %w", err)
	}
	return hypervisor.State{Memory: s.memory, Devices: takeover.Devices}, nil
}

func rollBack(ctx context.Context, steps []commit.Message, disks []volume.Device) error {
	unflushed := map[volume.Device]bool{}
	for _, m := range steps {
		if err := ctx.Err(); err != nil {
			return err
		}
		if m.Kind == commit.Undo {
			r := &volume.Request{Op: volume.OpWrite, Off: m.Off, Len: m.Len, Data: m.Data}
			if m.Data == nil {
				r.Op = volume.OpZero
			}
			if size := disks[m.Disk].Size(); m.Len == 0 || m.Off > size-m.Len || (m.Off|m.Len)%volume.SectorSize != 0 {
				return volume.ErrRange
			}
			if err := do(disks[m.Disk], r); err != nil {
				return err
			}
			unflushed[disks[m.Disk]] = true
			continue
		}
		for d := range unflushed {
			if err := do(d, &volume.Request{Op: volume.OpFlush}); err != nil {
				return err
			}
		}
		clear(unflushed)
	}
	return nil
}
