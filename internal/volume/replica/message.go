package replica

import (
	"fmt"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Do executes a message from a local or remote primary. The message's data is in use until Do
// returns.
func (s *Session) Do(m *wire.Message) (info wire.Info, err error) {
	switch m.Verb {
	case wire.Write:
		err = s.WriteAt(m.Data, m.Off, m.Generation, m.FUA)
	case wire.WriteThin:
		err = s.WriteThin(m.Data, m.Off, m.Generation)
	case wire.Zero:
		err = s.Zero(m.Off, m.Len, m.Generation, m.FUA)
	case wire.Trim:
		err = s.Trim(m.Off, m.Len, m.Generation, m.FUA)
	case wire.Revert:
		err = s.Revert(m.Snapshot, m.Off, m.Len, m.Generation)
	case wire.Repair:
		err = s.Repair(m.Snapshot, m.Data, m.Off, m.Base == wire.IfRecorded)
	case wire.Flush:
		if roster, ok := m.Roster(); ok {
			return info, s.storeRoster(roster)
		}
		if m.FUA {
			return info, s.do((*Replica).checkpoint)
		}
		err = s.Flush()
	case wire.Prepare:
		err = s.PrepareSnapshot()
	case wire.Snapshot:
		if err = s.raiseMinStamp(m.Base); err == nil {
			err = s.Snapshot(m.Snapshot, m.Generation)
		}
	case wire.Resize:
		err = s.Resize(m.Len)
	case wire.BeginSync:
		info, err = s.BeginSync(m.Base, m.Generation, m.Len)
	case wire.EndSync:
		if err = s.raiseMinStamp(m.Base); err == nil {
			err = s.EndSync()
		}
	case wire.Close:
		err = s.Close(true)
	default:
		err = s.read(m)
	}
	return info, err
}

// read executes the verbs that fill the message's data.
func (s *Session) read(m *wire.Message) error {
	switch reads := m.Verb == wire.Read || m.Verb == wire.Salvage && m.Base != wire.WithMarkers; {
	case reads && m.Snapshot == 0:
		return s.ReadAt(m.Data, m.Off)
	case reads:
		return s.ReadSnapshot(m.Snapshot, m.Data, m.Off)
	case m.Verb == wire.Salvage:
		return s.Salvage(m.Snapshot, m.Data, m.Off)
	case m.Verb == wire.Changed && m.Snapshot == 0:
		return s.Changed(m.Generation, m.Off, m.Len, s.grain(), m.Data)
	case m.Verb == wire.Changed:
		return s.ChangedSnapshot(m.Snapshot, m.Generation, m.Off, m.Len, s.grain(), m.Data)
	case m.Verb == wire.Sums:
		return s.sums(m)
	}
	return fmt.Errorf("unknown replica request type %d: %w", m.Verb, volume.ErrRange)
}

func (s *Session) sums(m *wire.Message) (err error) {
	sums := make([]wire.Sum, len(m.Data)/wire.SumSize)
	if err = s.Sums(m.Snapshot, m.Off, m.Len, sums); err == nil {
		copy(m.Data, wire.AppendSums(nil, sums))
	}
	return err
}

// grain returns the region size, which equals wire.Grain except in tests with small volumes.
func (s *Session) grain() int64 { return int64(s.r.files.Superblock().RegionSize) }
