package catalog

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"go.etcd.io/bbolt"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// fileLockTimeout bounds the wait for a snapshot file's lock, which no other process should hold.
const fileLockTimeout = 5 * time.Second

// revisionBytes is the length of the revision that starts each key in an etcd file: two 64-bit
// numbers and a separator.
const revisionBytes = 8 + 1 + 8

// ReadFile reads the records in an etcd snapshot without running etcd. It also returns the
// timestamp of the latest event, by the emitting server's clock, or the zero time if there are no
// events. It returns ErrNoCluster or ErrSchema as Open does. ReadFile checks the file's structure
// but not its integrity, which is the caller's responsibility.
func ReadFile(path string) (st *State, last time.Time, err error) {
	return readFile(path, func(string) bool { return true })
}

// ReadHead is like ReadFile, but reads only the cluster record and the revision. It uses little
// memory regardless of the catalog's size.
func ReadHead(path string) (*State, error) {
	st, _, err := readFile(path, func(key string) bool { return key == schemaKey || key == clusterKey })
	return st, err
}

func readFile(path string, wanted func(key string) bool) (st *State, last time.Time, err error) {
	kvs, revision, err := latest(path, wanted)
	if err != nil {
		return nil, last, fmt.Errorf("catalog: read records from %s: %w", path, err)
	}
	version := kvs[schemaKey]
	if version == nil {
		return nil, last, errNoCluster()
	}
	if err := checkSchema(string(version.Value)); err != nil {
		return nil, last, err
	}
	st = NewState()
	st.Revision = revision
	newest := ""
	for key, kv := range kvs {
		switch {
		case strings.HasPrefix(key, statePrefix):
			if err := st.apply(true, kv); err != nil {
				return nil, last, err
			}
		case strings.HasPrefix(key, eventsPrefix):
			newest = max(newest, key)
		}
	}
	if st.Cluster == nil {
		return nil, last, errNoCluster()
	}
	if newest != "" {
		ev := &argonv1.Event{}
		if proto.Unmarshal(kvs[newest].Value, ev) == nil {
			last = ev.GetTime().AsTime()
		}
	}
	return st, last, nil
}

// ReadSecret reads a secret from an etcd snapshot. It returns ErrNotFound if the secret is missing
// or has been removed by HideSecrets.
func ReadSecret(path, name string) ([]byte, error) {
	kvs, _, err := latest(path, func(key string) bool { return key == secretsPrefix+name })
	if err != nil {
		return nil, fmt.Errorf("catalog: read secrets from %s: %w", path, err)
	}
	kv := kvs[secretsPrefix+name]
	if kv == nil || len(kv.Value) == 0 { // emptied by HideSecrets
		return nil, fmt.Errorf("secret %s: %w", name, ErrNotFound)
	}
	return kv.Value, nil
}

// HideSecrets copies an etcd snapshot to a new file and leaves out the sensitive data: the
// cluster's internal secrets, the tokens, and the private fields of workloads (redact.go). It also
// removes that data from the source file.
func HideSecrets(from, to string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("catalog: remove secrets from the database copy: %w", err)
		}
	}()
	src, err := bbolt.Open(from, 0o600, &bbolt.Options{Timeout: fileLockTimeout})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, src.Close()) }()
	if err := src.Update(hideSecrets); err != nil {
		return err
	}
	dst, err := bbolt.Open(to, 0o600, &bbolt.Options{Timeout: fileLockTimeout})
	if err != nil {
		return err
	}
	// The database's freed pages still contain the secrets, so make the copy by compaction, which
	// copies only live data.
	if err := errors.Join(bbolt.Compact(dst, src, compactTxnBytes), dst.Close()); err != nil {
		return err
	}
	return appendSum(to)
}

// compactTxnBytes limits the size of each transaction of bbolt.Compact.
const compactTxnBytes = 1 << 20

// hideSecrets rewrites all revisions of the keys that hold secrets or private fields.
func hideSecrets(tx *bbolt.Tx) error {
	b := tx.Bucket(schema.Key.Name())
	if b == nil {
		return fmt.Errorf("etcd database file contains no keys: %w", fs.ErrInvalid)
	}
	rewritten := map[string][]byte{} // a nil value deletes the revision
	err := b.ForEach(func(at, value []byte) error {
		kv := &mvccpb.KeyValue{}
		if err := proto.Unmarshal(value, kv); err != nil {
			return fmt.Errorf("damaged key in etcd database file: %w", err)
		}
		key := string(kv.Key)
		if strings.HasPrefix(key, contentPrefix) || strings.HasPrefix(key, contentOfPrefix) {
			// Delete the cloud-init content blob instead of emptying it. If the same data were
			// stored again later, the empty blob would be mistaken for that data.
			rewritten[string(at)] = nil
			return nil
		}
		public, err := publicValue(key, kv.Value)
		if err != nil || bytes.Equal(public, kv.Value) {
			return err
		}
		kv.Value = public
		rewritten[string(at)], err = proto.Marshal(kv)
		return err
	})
	for at, value := range rewritten {
		if value == nil {
			err = errors.Join(err, b.Delete([]byte(at)))
		} else {
			err = errors.Join(err, b.Put([]byte(at), value))
		}
	}
	return err
}

// publicValue returns the value that a key has in a confined server's copy of the catalog.
func publicValue(key string, value []byte) ([]byte, error) {
	if len(value) == 0 || strings.HasPrefix(key, secretsPrefix) || strings.HasPrefix(key, tokensPrefix) {
		return nil, nil
	}
	rest, isRecord := strings.CutPrefix(key, statePrefix)
	name, _, _ := strings.Cut(rest, "/")
	k := kindOf(Ref{Kind: name})
	if !isRecord || k == nil || !k.properties().private {
		return value, nil
	}
	r, err := k.decodeValue(value)
	if err != nil {
		return []byte{0xff}, nil // The record stays undecodable in the copy, and reveals nothing.
	}
	return proto.Marshal(redactedForCopy(r))
}

// appendSum appends a checksum to a file, as etcd does for snapshots.
func appendSum(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	sum := sha256.New()
	if _, err = io.Copy(sum, f); err == nil { // leaves the offset at the end of the file
		_, err = f.Write(sum.Sum(nil))
	}
	return errors.Join(err, f.Close())
}

// latest returns the latest value of each key that satisfies the "wanted" predicate and has not
// been deleted.
func latest(path string, wanted func(key string) bool) (kvs map[string]*mvccpb.KeyValue, revision int64, err error) {
	if _, err := os.Stat(path); err != nil { // bbolt would create a missing file
		return nil, 0, err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: fileLockTimeout})
	if err != nil {
		return nil, 0, err
	}
	kvs = map[string]*mvccpb.KeyValue{}
	err = db.View(func(tx *bbolt.Tx) error {
		for err := range tx.Check() {
			return fmt.Errorf("etcd database file structure is damaged: %w", err)
		}
		b := tx.Bucket(schema.Key.Name())
		if b == nil {
			return fmt.Errorf("etcd database file contains no keys: %w", fs.ErrInvalid)
		}
		return b.ForEach(func(at, value []byte) error {
			if len(at) < revisionBytes {
				return errors.New("etcd database file structure is damaged: truncated revision")
			}
			kv := &mvccpb.KeyValue{}
			if err := proto.Unmarshal(value, kv); err != nil {
				return fmt.Errorf("damaged key in etcd database file: %w", err)
			}
			revision = max(revision, mvcc.BytesToRev(at).Main)
			if mvcc.IsTombstone(at) {
				delete(kvs, string(kv.Key))
			} else if wanted(string(kv.Key)) {
				kvs[string(kv.Key)] = kv
			}
			return nil
		})
	})
	return kvs, revision, errors.Join(err, db.Close())
}

// StartIncarnation converts the catalog for a recovered cluster, which starts with one server and
// has a new CA. The argument c replaces the cluster record. The "key" argument is stored as the
// secret named keyName. The "own" argument is the record of the cluster's one server.
//
// All leases and tokens are deleted, as are the client certificates that the old CA issued. The
// other servers keep their records and count as lost.
func (s *Store) StartIncarnation(ctx context.Context, c *argonv1.Cluster, keyName string, key []byte, own *argonv1.Server) error {
	value, err := proto.Marshal(c)
	if err != nil {
		return fmt.Errorf("catalog: encode cluster record: %w", err)
	}
	err = errors.Join(
		s.etcd.Put(ctx, clusterKey, string(value)),
		s.etcd.Put(ctx, secretsPrefix+keyName, string(key)),
	)
	if err != nil {
		return fmt.Errorf("catalog: write the new incarnation ID that marks the cluster as restored: %w", err)
	}
	for _, gone := range []string{leasePrefix, tokensPrefix, clients.prefix, credentials.prefix, credentials.nameKey("")} {
		if err := s.etcd.Delete(ctx, gone, clientv3.WithPrefix()); err != nil {
			return fmt.Errorf("catalog: delete records left from before the restore: %w", err)
		}
	}
	servers, err := s.Servers.List(ctx)
	if err != nil {
		return err
	}
	known := false
	for _, old := range servers {
		if old.GetMeta().GetId() == own.GetMeta().GetId() {
			known = true
			own.Meta.Revision = old.GetMeta().GetRevision()
			err = s.Servers.Put(ctx, own)
		} else {
			old.VoterRole, old.MemberId = argonv1.VoterRole_VOTER_ROLE_CLIENT, 0
			err = s.Servers.Put(ctx, old)
		}
		if err != nil {
			return err
		}
	}
	if known {
		return nil
	}
	return s.Servers.Create(ctx, own)
}
