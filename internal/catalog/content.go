package catalog

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// The large fields of a machine's cloud-init configuration are stored as a content blob under a
// separate key, addressed by checksum. They are kept out of the machine's record to save space: a
// record is rewritten on every status change, and etcd retains old revisions for a while. Records
// with identical content share the blob.
//
// Each record that uses a blob has one reference key under contentOfPrefix. The reference key is
// written in the same transaction that makes the record refer to the blob. A blob is deleted only
// by a transaction that finds no reference key for it.

// contentPart holds a record's large cloud-init fields, which are stored under a separate key.
type contentPart struct {
	// id is the checksum of the content.
	id string
	// data is the cloud-init content. It is nil if the record holds only the content's checksum.
	data []byte
	// previousID is the ID of the content blob that the record referred to before this change. Only
	// descriptor.replace sets it.
	previousID string
}

// StripCloudInit returns a copy of b in its stored form, with the large fields replaced by their
// checksum. Two stripped copies are equal only if the full configurations are equal. It returns nil
// if b is nil.
func StripCloudInit(b *argonv1.CloudInit) (*argonv1.CloudInit, error) {
	b = proto.CloneOf(b)
	_, err := extractContent(b)
	return b, err
}

// extractContent moves the large fields out of b. The result's id is empty if there is no content.
func extractContent(b *argonv1.CloudInit) (contentPart, error) {
	if len(b.GetUserData()) == 0 && len(b.GetNetworkConfig()) == 0 {
		return contentPart{id: b.GetContentId()}, nil
	}
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(&argonv1.CloudInit{
		UserData: b.GetUserData(), NetworkConfig: b.GetNetworkConfig(),
	})
	if err != nil {
		return contentPart{}, fmt.Errorf("catalog: encode cloud-init data: %w", err)
	}
	sum := sha256.Sum256(data)
	p := contentPart{id: hex.EncodeToString(sum[:]), data: data}
	b.UserData, b.NetworkConfig, b.ContentId = nil, nil, p.id
	return p, nil
}

// WithCloudInit returns the machine with its full cloud-init configuration loaded.
func (s *Store) WithCloudInit(ctx context.Context, m *catalogv1.Machine) (*catalogv1.Machine, error) {
	id := m.GetSpec().GetCloudInit().GetContentId()
	if id == "" || len(m.GetSpec().GetCloudInit().GetUserData())+len(m.GetSpec().GetCloudInit().GetNetworkConfig()) > 0 {
		return m, nil
	}
	var content *argonv1.CloudInit
	var err error
	if remote := s.etcd.remote(); remote != nil {
		content, err = remote.CloudInit(ctx, m.GetMeta().GetId(), id)
	} else {
		content, err = s.CloudInitContent(ctx, id)
	}
	if err != nil {
		return nil, fmt.Errorf("catalog: read cloud-init data of machine %q: %w", m.GetMeta().GetName(), err)
	}
	m = proto.CloneOf(m)
	m.Spec.CloudInit.UserData, m.Spec.CloudInit.NetworkConfig = content.GetUserData(), content.GetNetworkConfig()
	return m, nil
}

// CloudInitContent returns the user data and network configuration with the given content ID, or
// ErrNotFound.
func (s *Store) CloudInitContent(ctx context.Context, id string) (*argonv1.CloudInit, error) {
	res, err := s.etcd.Get(ctx, contentPrefix+id)
	if err != nil {
		return nil, err
	}
	if len(res.Kvs) == 0 {
		return nil, ErrNotFound
	}
	content := &argonv1.CloudInit{}
	if err := proto.Unmarshal(res.Kvs[0].Value, content); err != nil {
		return nil, fmt.Errorf("decode cloud-init content %s: %w", id, err)
	}
	return content, nil
}

// contentRefKey returns the key that records a reference from the record at recordKey to a content
// blob.
func contentRefKey(id, recordKey string) string {
	return contentOfPrefix + id + "/" + strings.TrimPrefix(recordKey, statePrefix)
}

// contentChanges collects one transaction's operations on content blobs, which hold cloud-init data
// outside the records.
type contentChanges struct {
	ops []clientv3.Op
	// written holds the IDs of the content blobs that the transaction writes. needed holds the IDs
	// of the blobs that its records refer to.
	written, needed map[string]bool
	// released lists the IDs of the content blobs that lost a reference.
	released []string
}

func contentChangesOf(changes []change) contentChanges {
	p := contentChanges{written: map[string]bool{}, needed: map[string]bool{}}
	for _, c := range changes {
		id := c.part.id
		if was := c.part.previousID; was != "" && was != id {
			p.ops, p.released = append(p.ops, clientv3.OpDelete(contentRefKey(was, c.key))), append(p.released, was)
		}
		if id == "" {
			continue
		}
		ref := contentRefKey(id, c.key)
		if c.verb == deleting {
			p.ops, p.released = append(p.ops, clientv3.OpDelete(ref)), append(p.released, id)
			continue
		}
		p.ops = append(p.ops, putOnce(ref, ""))
		if c.part.data != nil && !p.written[id] {
			p.ops, p.written[id] = append(p.ops, putOnce(contentPrefix+id, string(c.part.data))), true
		}
		p.needed[id] = true
	}
	return p
}

// guards returns the transaction's preconditions on content blobs, which hold cloud-init data. If
// the transaction refers to a blob without writing it, the blob must already exist.
func (p contentChanges) guards() []guard {
	var all []guard
	for id := range p.needed {
		if !p.written[id] {
			all = append(all, guard{key: contentPrefix + id, present: true, refused: changed})
		}
	}
	return all
}

// putOnce returns an operation that writes an immutable key unless it exists.
func putOnce(key, value string) clientv3.Op {
	return clientv3.OpTxn([]clientv3.Cmp{absent(key)}, []clientv3.Op{clientv3.OpPut(key, value)}, nil)
}

// dropContent deletes a content blob if no record refers to it.
func dropContent(ctx context.Context, e etcd, id string) error {
	unused := clientv3.Compare(clientv3.CreateRevision(contentOfPrefix+id+"/"), "=", 0).WithPrefix()
	_, err := e.Txn(ctx, []clientv3.Cmp{unused}, []clientv3.Op{clientv3.OpDelete(contentPrefix + id)}, nil)
	if err != nil {
		return fmt.Errorf("catalog: delete cloud-init content %s: %w", id, err)
	}
	return nil
}

// SweepContent deletes the cloud-init content blobs that no record refers to. Such blobs are left
// behind when a writer exits right after changing a record. st may be a stale snapshot of the catalog.
func (s *Store) SweepContent(ctx context.Context, st *State) error {
	refs, err := s.etcd.Get(ctx, contentOfPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("catalog: list cloud-init content references: %w", err)
	}
	used := map[string]bool{}
	for _, kv := range refs.Kvs {
		id, record, _ := strings.Cut(strings.TrimPrefix(string(kv.Key), contentOfPrefix), "/")
		refers, revision := st.refers(record, id)
		if refers || kv.ModRevision > st.Revision {
			used[id] = true
			continue
		}
		// Keep the record's reference to the content blob if the record has changed since the
		// catalog snapshot st was taken.
		same := clientv3.Compare(clientv3.ModRevision(statePrefix+record), "=", revision)
		if _, err := s.etcd.Txn(ctx, []clientv3.Cmp{same}, []clientv3.Op{clientv3.OpDelete(string(kv.Key))}, nil); err != nil {
			return fmt.Errorf("catalog: delete reference from %s to cloud-init content %s: %w", record, id, err)
		}
	}
	contents, err := s.etcd.Get(ctx, contentPrefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("catalog: list cloud-init contents: %w", err)
	}
	for _, kv := range contents.Kvs {
		if id := strings.TrimPrefix(string(kv.Key), contentPrefix); !used[id] {
			if err := dropContent(ctx, s.etcd, id); err != nil {
				return err
			}
		}
	}
	return nil
}

// refers reports whether a record, given as KIND/ID, refers to a content blob. It also returns the
// record's revision, or 0 if the record does not exist.
func (st *State) refers(record, id string) (refers bool, revision int64) {
	kind, recordID, _ := strings.Cut(record, "/")
	switch kind {
	case "machine":
		m := st.Machines.Get(recordID)
		return m.GetSpec().GetCloudInit().GetContentId() == id, m.GetMeta().GetRevision()
	case "checkpoint":
		c := st.Checkpoints.Get(recordID)
		return c.GetMachine().GetSpec().GetCloudInit().GetContentId() == id, c.GetMeta().GetRevision()
	}
	return true, 0 // The kind was added by a newer version of Argon.
}
