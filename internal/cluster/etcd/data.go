package etcd

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"github.com/argon-cluster/argon/internal/cluster/identity"
)

// dataLockTimeout is the timeout for locking etcd's database, which no other process should hold.
const dataLockTimeout = 5 * time.Second

// ReaddressMembers rewrites the peer URLs of etcd members in the data directory of a stopped etcd.
// urls is keyed by server ID. The change affects only the local member. The set of members and the
// committed data stay the same.
//
// The data must be edited offline because a running etcd needs quorum to change a peer URL. There
// is no quorum while the members cannot find each other (docs/decisions/0024).
func ReaddressMembers(data string, urls map[string]string) error {
	path := datadir.ToBackendFileName(data)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		return nil // Only the WAL exists.
	}
	// Open the database with the same options that etcd uses.
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: dataLockTimeout, NoFreelistSync: true, FreelistType: bbolt.FreelistMapType})
	if err != nil {
		return fmt.Errorf("open etcd database in %s: %w", data, err)
	}
	err = changeMembers(db, urls, func(at appliedState) error { return snapshotWAL(data, at) })
	if err := errors.Join(err, db.Close()); err != nil {
		return fmt.Errorf("update peer URLs in etcd database in %s: %w", data, err)
	}
	return nil
}

// changeMembers updates the peer URLs of the etcd members in db. If any URL changes, it calls the
// "before" callback first and then writes to the database.
func changeMembers(db *bbolt.DB, urls map[string]string, before func(appliedState) error) error {
	changed := map[string][]byte{}
	at := appliedState{members: &raftpb.ConfState{}}
	err := db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket(schema.Members.Name())
		meta := tx.Bucket(schema.Meta.Name())
		if b == nil || meta == nil {
			return nil
		}
		at.index, at.term = decodeUint64(meta.Get(schema.MetaConsistentIndexKeyName)), decodeUint64(meta.Get(schema.MetaTermKeyName))
		return b.ForEach(func(key, value []byte) error {
			m := &membership.Member{}
			if err := json.Unmarshal(value, m); err != nil {
				return fmt.Errorf("decode etcd member %s: %w", key, err)
			}
			if m.IsLearner {
				at.members.Learners = append(at.members.Learners, uint64(m.ID))
			} else {
				at.members.Voters = append(at.members.Voters, uint64(m.ID))
			}
			url := urls[m.Name]
			if url == "" || slices.Equal(m.PeerURLs, []string{url}) {
				return nil
			}
			m.PeerURLs = []string{url}
			value, err := json.Marshal(m)
			changed[string(key)] = value
			return err
		})
	})
	if err != nil || len(changed) == 0 {
		return err
	}
	if err := before(at); err != nil {
		return err
	}
	return db.Update(func(tx *bbolt.Tx) error {
		for key, value := range changed {
			if err := tx.Bucket(schema.Members.Name()).Put([]byte(key), value); err != nil {
				return err
			}
		}
		return nil
	})
}

// appliedState describes the last Raft entry that was applied to etcd's database.
type appliedState struct {
	index, term uint64
	members     *raftpb.ConfState
}

func decodeUint64(b []byte) uint64 {
	if len(b) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(b)
}

// snapshotWAL writes a snapshot record to the WAL at the index of the last applied entry. etcd
// writes the same kind of record every few thousand entries. Without the record, etcd would replay
// earlier entries at startup, and those entries would restore the members' old addresses.
func snapshotWAL(data string, at appliedState) error {
	dir := filepath.Join(data, "member", "wal")
	log, state, entries, err := openWAL(dir)
	if errors.Is(err, io.ErrUnexpectedEOF) && wal.Repair(zap.NewNop(), dir) {
		log, state, entries, err = openWAL(dir)
	}
	if err != nil {
		return fmt.Errorf("read etcd WAL: %w", err)
	}
	known := slices.ContainsFunc(entries, func(e *raftpb.Entry) bool { return e.GetIndex() == at.index && e.GetTerm() == at.term })
	if !known {
		return log.Close() // No applied entry would be replayed.
	}
	// Applied entries are committed, even if the WAL does not record that yet.
	state.Commit = new(max(state.GetCommit(), at.index))
	err = log.Save(state, nil)
	if err == nil {
		err = log.SaveSnapshot(&walpb.Snapshot{Index: &at.index, Term: &at.term, ConfState: at.members})
	}
	return errors.Join(err, log.Close())
}

// openWAL opens etcd's WAL and reads it from the latest snapshot record.
func openWAL(dir string) (*wal.WAL, *raftpb.HardState, []*raftpb.Entry, error) {
	marks, err := wal.ValidSnapshotEntries(zap.NewNop(), dir)
	if err != nil {
		return nil, nil, nil, err
	}
	from := &walpb.Snapshot{}
	if len(marks) > 0 {
		last := marks[len(marks)-1]
		from.Index, from.Term = last.Index, last.Term
	}
	log, err := wal.Open(zap.NewNop(), dir, from)
	if err != nil {
		return nil, nil, nil, err
	}
	_, state, entries, err := log.ReadAll()
	if err != nil {
		return nil, nil, nil, errors.Join(err, log.Close())
	}
	return log, state, entries, nil
}

// HasData reports whether the directory contains etcd data. If an etcd member never finished
// joining, HasData removes its leftover files, because etcd would bootstrap a new cluster from
// those files.
func HasData(data string) (bool, error) {
	if !identity.Exists(data) {
		return false, nil
	}
	if wal.Exist(filepath.Join(data, "member", "wal")) {
		return true, nil
	}
	return false, RemoveData(data)
}

// RemoveData removes an etcd data directory atomically, so that a partial directory is never
// mistaken for valid data.
func RemoveData(data string) error {
	old := data + ".removed"
	if err := os.RemoveAll(old); err != nil {
		return fmt.Errorf("remove old etcd data: %w", err)
	}
	if err := os.Rename(data, old); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove etcd data: %w", err)
	}
	if err := os.RemoveAll(old); err != nil {
		return fmt.Errorf("remove old etcd data: %w", err)
	}
	if err := identity.Dir(filepath.Dir(data)).Sync(); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil // The parent directory does not exist.
}
