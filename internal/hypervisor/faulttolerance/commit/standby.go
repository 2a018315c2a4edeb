package commit

import (
	"errors"
	"fmt"
	"slices"
)

// Limits describes the guest to its standby, which trusts nothing that the primary sends.
type Limits struct {
	// MemoryBytes is the size of the memory, and DeviceBytes the largest size of the device state.
	MemoryBytes, DeviceBytes int64
	Disks                    int
	// BufferBytes limits the cost of the messages between two Commits.
	BufferBytes int64
}

// Standby holds the device state of the last checkpoint, and the messages after it. The caller holds the memory.
type Standby struct {
	Limits Limits
	// Break is a rule to break, or 0.
	Break Rule

	received         uint64
	complete, sealed bool
	devices          []byte
	staged, undo     []Message
	// cost and deviceBytes are sums over the messages after the last checkpoint.
	cost, deviceBytes int64
}

// ErrSealed means that the standby has begun to take over.
var ErrSealed = errors.New("the standby is taking over")

// Receive takes the next message, which it keeps. It returns the number of messages that may be acknowledged, and the Memory
// messages that the caller must apply before it calls Seal. After an error, the last checkpoint remains valid.
func (s *Standby) Receive(m Message) (count uint64, apply []Message, err error) {
	if s.sealed && s.Break != StopAcknowledging {
		return 0, nil, ErrSealed
	}
	if err := s.check(m); err != nil {
		return 0, nil, err
	}
	s.received++
	s.cost += m.Cost()
	if m.Kind == Devices {
		s.deviceBytes += m.Len
	}
	switch {
	case s.sealed:
	case m.Kind == Commit:
		apply = s.commit(m)
	case m.Kind == Undo || m.Kind == Barrier:
		s.undo = append(s.undo, m)
	case m.Kind == Memory && s.Break == ApplyWhole:
		apply = []Message{m}
	default:
		s.staged = append(s.staged, m)
	}
	return s.received, apply, nil
}

func (s *Standby) check(m Message) error {
	valid := m.Off >= 0 && m.Len >= 0 && m.Len <= MaxLen && (m.Data == nil || int64(len(m.Data)) == m.Len)
	switch m.Kind {
	case Memory:
		valid = valid && m.Off <= s.Limits.MemoryBytes-m.Len
	case Devices: // Zeros cost almost no buffer space, but a Commit takes time to write them.
		valid = valid && max(m.Off, s.deviceBytes) <= s.Limits.DeviceBytes-m.Len
	case Commit:
		valid = valid && m.Off <= s.Limits.DeviceBytes-m.Len
	case Undo:
		valid = valid && int(m.Disk) < s.Limits.Disks // The volume checks the range.
	case Barrier:
	default:
		valid = false
	}
	if !valid {
		return fmt.Errorf("invalid message of type %d for %d bytes at %d", m.Kind, m.Len, m.Off)
	}
	if s.cost+m.Cost() > s.Limits.BufferBytes {
		return fmt.Errorf("the changes between two checkpoints exceed %d MiB", s.Limits.BufferBytes>>20)
	}
	return nil
}

func (s *Standby) commit(end Message) (memory []Message) {
	kept := min(len(s.devices), int(end.Off))
	s.devices = append(s.devices[:kept], make([]byte, int(end.Off)-kept)...)
	for _, m := range s.staged {
		if m.Kind == Memory {
			memory = append(memory, m)
			continue
		}
		part := s.devices[min(m.Off, end.Off):min(m.Off+m.Len, end.Off)]
		clear(part[copy(part, m.Data):])
	}
	s.staged, s.undo, s.cost, s.deviceBytes, s.complete = nil, nil, 0, 0, s.complete || end.Complete
	return memory
}

// Takeover describes how to continue the guest from the last checkpoint.
type Takeover struct {
	// Rollback lists Undo and Barrier messages, which must be executed one at a time. A Barrier flushes all disks.
	Rollback []Message
	Devices  []byte
}

// Seal ends the stream. It may be called again as long as nothing but the rollback has written to the volumes.
func (s *Standby) Seal() (Takeover, error) {
	if s.sealed = true; !s.complete {
		return Takeover{}, errors.New("the standby has no complete checkpoint")
	}
	rollback := slices.Clone(s.undo)
	if s.Break != UndoInReverse {
		slices.Reverse(rollback)
	}
	if s.Break == KeepBarriers {
		rollback = slices.DeleteFunc(rollback, func(m Message) bool { return m.Kind == Barrier })
	}
	rollback = append(rollback, Message{Kind: Barrier}) // The guest takes the checkpoint's data for durable.
	return Takeover{Rollback: rollback, Devices: s.devices}, nil
}
