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

// fileLockTimeout bounds how long a snapshot's file is waited for; nobody else
// should have it.
const fileLockTimeout = 5 * time.Second

// revisionBytes is what etcd's keys in a file begin with: two numbers of 64 bits
// and what is between them.
const revisionBytes = 8 + 1 + 8

// ReadFile reads the records in a snapshot of etcd, without an etcd. last is the
// time of the newest event in it, by the clock of who told it; zero if there is
// none. ErrNoCluster, ErrSchema. It checks the file's structure, not that it is
// what was written: whoever keeps it does.
func ReadFile(path string) (st *State, last time.Time, err error) {
	return readFile(path, func(string) bool { return true })
}

// ReadHead is ReadFile for the cluster's record and the revision alone. It takes little memory however large
// the catalog is.
func ReadHead(path string) (*State, error) {
	st, _, err := readFile(path, func(key string) bool { return key == schemaKey || key == clusterKey })
	return st, err
}

func readFile(path string, wanted func(key string) bool) (st *State, last time.Time, err error) {
	kvs, revision, err := latest(path, wanted)
	if err != nil {
		return nil, last, fmt.Errorf("catalog: read the records in %s: %w", path, err)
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

// ReadSecret reads a secret in a snapshot of etcd. ErrNotFound, also where they were taken out.
func ReadSecret(path, name string) ([]byte, error) {
	kvs, _, err := latest(path, func(key string) bool { return key == secretsPrefix+name })
	if err != nil {
		return nil, fmt.Errorf("catalog: read the secrets in %s: %w", path, err)
	}
	kv := kvs[secretsPrefix+name]
	if kv == nil || len(kv.Value) == 0 { // HideSecrets
		return nil, fmt.Errorf("secret %s: %w", name, ErrNotFound)
	}
	return kv.Value, nil
}

// HideSecrets writes a snapshot of etcd into a new file without the cluster's own secrets,
// tokens, and the private fields of workloads (redact.go). It takes them out of the first file, too.
func HideSecrets(from, to string) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("catalog: take the secrets out of a copy: %w", err)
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
	// Where they were is free now, and has them still: only what is in use comes along.
	if err := errors.Join(bbolt.Compact(dst, src, compactAtOnce), dst.Close()); err != nil {
		return err
	}
	return appendSum(to)
}

// compactAtOnce bounds a transaction of Compact, in bytes.
const compactAtOnce = 1 << 20

// hideSecrets rewrites all revisions of the keys that hold secrets or private fields.
func hideSecrets(tx *bbolt.Tx) error {
	b := tx.Bucket(schema.Key.Name())
	if b == nil {
		return fmt.Errorf("it holds no keys: %w", fs.ErrInvalid)
	}
	rewritten := map[string][]byte{} // nil deletes the revision
	err := b.ForEach(func(at, value []byte) error {
		kv := &mvccpb.KeyValue{}
		if err := proto.Unmarshal(value, kv); err != nil {
			return fmt.Errorf("a key is damaged: %w", err)
		}
		key := string(kv.Key)
		if strings.HasPrefix(key, contentPrefix) || strings.HasPrefix(key, contentOfPrefix) {
			// An empty content would be taken for the real one when the same data is stored again.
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
		return []byte{0xff}, nil // It stays damaged, and reveals nothing.
	}
	return proto.Marshal(redactedForCopy(r))
}

// appendSum puts a checksum at the end of a file, as etcd does with snapshots.
func appendSum(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	sum := sha256.New()
	if _, err = io.Copy(sum, f); err == nil { // which ends at the end
		_, err = f.Write(sum.Sum(nil))
	}
	return errors.Join(err, f.Close())
}

// latest is the newest value of each key that was not deleted.
func latest(path string, wanted func(key string) bool) (kvs map[string]*mvccpb.KeyValue, revision int64, err error) {
	if _, err := os.Stat(path); err != nil { // bbolt would make it
		return nil, 0, err
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: fileLockTimeout})
	if err != nil {
		return nil, 0, err
	}
	kvs = map[string]*mvccpb.KeyValue{}
	err = db.View(func(tx *bbolt.Tx) error {
		for err := range tx.Check() {
			return fmt.Errorf("its structure is damaged: %w", err)
		}
		b := tx.Bucket(schema.Key.Name())
		if b == nil {
			return fmt.Errorf("it holds no keys: %w", fs.ErrInvalid)
		}
		return b.ForEach(func(at, value []byte) error {
			if len(at) < revisionBytes {
				return errors.New("its structure is damaged: a revision is cut")
			}
			kv := &mvccpb.KeyValue{}
			if err := proto.Unmarshal(value, kv); err != nil {
				return fmt.Errorf("a key is damaged: %w", err)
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

// Succeed makes the catalog that of a new incarnation, which begins with one
// server: c replaces the record about the whole, keyName and key the secret, and
// own is that server's record. Leases, tokens and certificates of clients, which
// another authority gave, go. The others keep their records, as lost ones.
func (s *Store) Succeed(ctx context.Context, c *argonv1.Cluster, keyName string, key []byte, own *argonv1.Server) error {
	value, err := proto.Marshal(c)
	if err != nil {
		return fmt.Errorf("catalog: encode the cluster record: %w", err)
	}
	err = errors.Join(
		s.etcd.Put(ctx, clusterKey, string(value)),
		s.etcd.Put(ctx, secretsPrefix+keyName, string(key)),
	)
	if err != nil {
		return fmt.Errorf("catalog: write the new incarnation: %w", err)
	}
	for _, gone := range []string{leasePrefix, tokensPrefix, s.Clients.prefix} {
		if err := s.etcd.Delete(ctx, gone, clientv3.WithPrefix()); err != nil {
			return fmt.Errorf("catalog: delete what belongs to the old incarnation: %w", err)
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
