package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	prefix         = "/argon/"
	schemaKey      = prefix + "schema"
	statePrefix    = prefix + "state/"
	clusterKey     = statePrefix + "cluster"
	leasePrefix    = statePrefix + "lease/"
	namesPrefix    = prefix + "names/"
	uniquePrefix   = prefix + "unique/"
	tokensPrefix   = prefix + "tokens/"
	eventsPrefix   = prefix + "events/"
	auditPrefix    = prefix + "audit/"
	secretsPrefix  = prefix + "secrets/"
	receiptsPrefix = prefix + "receipts/"
	// serialKey is written by Txn.Serialize.
	serialKey = prefix + "serial"
	// fullKey exists while the catalog is full.
	fullKey = statePrefix + "full"
	// For contentPrefix and contentOfPrefix, see content.go.
	contentPrefix   = prefix + "content/"
	contentOfPrefix = prefix + "content-of/"
)

// These errors are returned by Open and Create, and by writes if the catalog has been replaced
// since it was opened.
var (
	// ErrSchema indicates that this binary does not support the catalog's schema version.
	ErrSchema = errors.New("unsupported schema version")
	// ErrNoCluster indicates that etcd contains no catalog.
	ErrNoCluster = errors.New("no cluster found")
)

// Store is the catalog of one cluster. It is safe for concurrent use.
type Store struct {
	etcd etcd

	Servers    Table[*argonv1.Server]
	Images     Table[*catalogv1.Image]
	Volumes    Table[*catalogv1.Volume]
	Machines   Table[*catalogv1.Machine]
	Networks   Table[*catalogv1.Network]
	Firewall   Table[*catalogv1.FirewallRule]
	Apps       Table[*catalogv1.App]
	Secrets    Table[*catalogv1.Secret]
	Stores     Table[*catalogv1.Store]
	Tasks      Table[*argonv1.Task]
	BackupJobs Table[*argonv1.BackupJob]
	Notifiers  Table[*catalogv1.Notifier]
	Tokens     Table[*argonv1.Token]
	Events     *Events
	// Audit is the log of who made which request. It is separate from Events so that a burst of
	// events, such as after a rack fails, cannot evict audit entries.
	Audit *Events

	FloatingIPs Table[*catalogv1.FloatingIP]
	Checkpoints Table[*catalogv1.Checkpoint]
	Clients     Table[*argonv1.ClientCertificate]
}

// Create initializes the catalog of a new cluster and sets c.SchemaVersion. It returns ErrExists if
// a catalog already exists.
func Create(ctx context.Context, cli *clientv3.Client, c *argonv1.Cluster) (*Store, error) {
	return CreateConfinable(ctx, cli, c, nil)
}

// CreateConfinable is like Create, for a server whose roles can change. See OpenConfinable.
func CreateConfinable(ctx context.Context, cli *clientv3.Client, c *argonv1.Cluster, confined func() Remote) (*Store, error) {
	c.SchemaVersion = uint32(SchemaVersion)
	value, err := proto.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("catalog: encode cluster record: %w", err)
	}
	s := newStore(etcd{Client: cli, confined: confined})
	s.etcd.settings.Store(proto.CloneOf(c.GetSettings())) // A long lease extends the timeouts from the start.
	res, err := s.etcd.Txn(ctx, []clientv3.Cmp{absent(schemaKey)}, []clientv3.Op{
		clientv3.OpPut(schemaKey, strconv.Itoa(SchemaVersion)),
		clientv3.OpPut(clusterKey, string(value)),
	}, nil)
	if err != nil {
		return nil, fmt.Errorf("catalog: create: %w", err)
	}
	if !res.Succeeded {
		return nil, fmt.Errorf("catalog: create cluster: %w", ErrExists)
	}
	return s, nil
}

// Open opens a cluster's catalog. It returns ErrNoCluster if there is none, and ErrSchema if its
// version is unsupported.
func Open(ctx context.Context, cli *clientv3.Client) (*Store, error) {
	return OpenConfinable(ctx, cli, nil)
}

// OpenConfinable is like Open, for a server whose roles can change. The store calls the "confined"
// function before each operation. If that function returns a non-nil Remote, the operation uses the
// Remote instead of etcd.
func OpenConfinable(ctx context.Context, cli *clientv3.Client, confined func() Remote) (*Store, error) {
	e := etcd{Client: cli, confined: confined}
	version, err := readSchema(ctx, e)
	if err != nil {
		return nil, err
	}
	if err := checkSchema(version); err != nil {
		return nil, err
	}
	return newStore(e), nil
}

// NewStore returns the store of a catalog whose schema version the caller has already checked.
func NewStore(cli *clientv3.Client) *Store { return newStore(etcd{Client: cli}) }

func readSchema(ctx context.Context, e etcd) (string, error) {
	if remote := e.remote(); remote != nil {
		c, err := remote.Cluster(ctx)
		if err != nil {
			return "", fmt.Errorf("catalog: open: %w", err)
		}
		return fmt.Sprint(c.GetSchemaVersion()), nil
	}
	res, err := e.Get(ctx, schemaKey)
	if err != nil {
		return "", fmt.Errorf("catalog: open: %w", err)
	}
	if len(res.Kvs) == 0 {
		return "", errNoCluster()
	}
	return string(res.Kvs[0].Value), nil
}

func errNoCluster() error {
	return fmt.Errorf("catalog: %w: etcd is empty or holds other data; check --dir", ErrNoCluster)
}

func newStore(e etcd) *Store {
	e.settings, e.schema = new(atomic.Pointer[argonv1.Settings]), new(atomic.Value)
	e.schema.Store(strconv.Itoa(SchemaVersion))
	return &Store{
		etcd:        e,
		Servers:     &table[*argonv1.Server]{e, servers},
		Images:      &table[*catalogv1.Image]{e, images},
		Volumes:     &table[*catalogv1.Volume]{e, volumes},
		Machines:    &table[*catalogv1.Machine]{e, machines},
		Networks:    &table[*catalogv1.Network]{e, networks},
		FloatingIPs: &table[*catalogv1.FloatingIP]{e, floatingIPs},
		Firewall:    &table[*catalogv1.FirewallRule]{e, firewall},
		Apps:        &table[*catalogv1.App]{e, apps},
		Secrets:     &table[*catalogv1.Secret]{e, secrets},
		Stores:      &table[*catalogv1.Store]{e, stores},
		Checkpoints: &table[*catalogv1.Checkpoint]{e, checkpoints},
		Clients:     &table[*argonv1.ClientCertificate]{e, clients},
		Tasks:       &table[*argonv1.Task]{e, tasks},
		BackupJobs:  &table[*argonv1.BackupJob]{e, backupJobs},
		Notifiers:   &table[*catalogv1.Notifier]{e, notifiers},
		Tokens:      &table[*argonv1.Token]{e, tokens},
		Events:      newEvents(e, eventsPrefix),
		Audit:       newEvents(e, auditPrefix),
	}
}

// Client returns the store's etcd client.
func (s *Store) Client() *clientv3.Client { return s.etcd.Client }

// Cluster reads the cluster record.
func (s *Store) Cluster(ctx context.Context) (*argonv1.Cluster, error) {
	if remote := s.etcd.remote(); remote != nil {
		return remote.Cluster(ctx)
	}
	c, _, err := s.readCluster(ctx)
	return c, err
}

func (s *Store) readCluster(ctx context.Context) (c *argonv1.Cluster, revision int64, err error) {
	res, err := s.etcd.Get(ctx, clusterKey)
	if err != nil {
		return nil, 0, fmt.Errorf("catalog: read cluster record: %w", err)
	}
	if len(res.Kvs) == 0 {
		return nil, 0, errNoCluster()
	}
	c = &argonv1.Cluster{}
	if err := proto.Unmarshal(res.Kvs[0].Value, c); err != nil {
		return nil, 0, fmt.Errorf("catalog: the cluster record is damaged: %w", err)
	}
	return c, res.Kvs[0].ModRevision, nil
}

// ChangeCluster updates the cluster record, retrying on conflict. It returns the record that was
// written.
func (s *Store) ChangeCluster(ctx context.Context, alter func(*argonv1.Cluster)) (*argonv1.Cluster, error) {
	for {
		txn := s.Txn()
		c, err := txn.ChangeCluster(ctx, alter)
		if err != nil {
			return nil, err
		}
		if err := txn.Commit(ctx); !errors.Is(err, ErrConflict) {
			return c, err
		}
	}
}

// PutLease writes the record that marks a server as alive. The record is attached to an etcd lease,
// so etcd deletes the record when that lease expires. PutLease replaces any record left by an
// earlier run of the server's daemon.
//
// granted is the catalog revision at which etcd granted the lease. PutLease returns ErrConflict if the
// record has been written since then. Otherwise a request that timed out could still replace the
// record of its own retry. The record would then expire while the server renews a lease that no longer
// protects it. A revision of 0 skips this check.
func (s *Store) PutLease(ctx context.Context, id clientv3.LeaseID, granted int64, l *argonv1.Lease) error {
	value, err := proto.Marshal(l)
	if err != nil {
		return fmt.Errorf("catalog: encode lease: %w", err)
	}
	key := LeaseKey(l.GetServerId())
	var guards []clientv3.Cmp
	if granted > 0 {
		guards = append(guards, clientv3.Compare(clientv3.ModRevision(key), "<", granted+1))
	}
	res, err := s.etcd.Txn(ctx, guards, []clientv3.Op{clientv3.OpPut(key, string(value), clientv3.WithLease(id))}, nil)
	if err == nil && !res.Succeeded {
		err = ErrConflict
	}
	if err != nil {
		return fmt.Errorf("catalog: write lease of server %s: %w", l.GetServerId(), err)
	}
	return nil
}

// LeaseKey returns the etcd key of a server's lease record.
func LeaseKey(serverID string) string { return leasePrefix + serverID }

// LeaseID returns the etcd lease that a server's lease record is attached to, or clientv3.NoLease.
func (s *Store) LeaseID(ctx context.Context, serverID string, opts ...clientv3.OpOption) (clientv3.LeaseID, error) {
	res, err := s.etcd.Get(ctx, LeaseKey(serverID), opts...)
	if err != nil {
		return clientv3.NoLease, fmt.Errorf("catalog: read lease of server %s: %w", serverID, err)
	}
	if len(res.Kvs) == 0 {
		return clientv3.NoLease, nil
	}
	return clientv3.LeaseID(res.Kvs[0].Lease), nil
}

// Revision returns the catalog's newest revision.
func (s *Store) Revision(ctx context.Context) (int64, error) { return s.etcd.revision(ctx) }

func (e etcd) revision(ctx context.Context) (int64, error) {
	if remote := e.remote(); remote != nil {
		return remote.Revision(ctx)
	}
	// A linearizable read of any key returns the revision of the whole store.
	res, err := e.Get(ctx, schemaKey, clientv3.WithCountOnly())
	if err != nil {
		return 0, fmt.Errorf("catalog: read current revision: %w", err)
	}
	return res.Header.Revision, nil
}

// PutVolumeStatus stores the status that the volumes' primaries report. The last write wins.
func (s *Store) PutVolumeStatus(ctx context.Context, st ...*argonv1.PrimaryStatus) error {
	if remote := s.etcd.remote(); remote != nil {
		return remote.PutVolumeStatus(ctx, st)
	}
	return putPlain(ctx, s.etcd, volumeStatus, st...)
}

// DeleteVolumeStatus deletes a volume's status.
func (s *Store) DeleteVolumeStatus(ctx context.Context, volumeID string) error {
	return deletePlain(ctx, s.etcd, volumeStatus, volumeID)
}

// PutUsage stores a server's usage. The last write wins.
func (s *Store) PutUsage(ctx context.Context, u *argonv1.Usage) error {
	if remote := s.etcd.remote(); remote != nil {
		return remote.PutUsage(ctx, u)
	}
	return putPlain(ctx, s.etcd, usage, u)
}

// DeleteUsage deletes a server's usage.
func (s *Store) DeleteUsage(ctx context.Context, serverID string) error {
	return deletePlain(ctx, s.etcd, usage, serverID)
}

// putPlain unconditionally writes records that have a single writer.
func putPlain[T Record](ctx context.Context, e etcd, t descriptor[T], records ...T) error {
	var ops []clientv3.Op
	for _, r := range records {
		if err := t.check(r); err != nil {
			return err
		}
		value, _, err := t.encode(r)
		if err != nil {
			return err
		}
		ops = append(ops, clientv3.OpPut(t.key(t.id(r)), value))
	}
	if len(ops) == 0 {
		return nil
	}
	if _, err := e.Txn(ctx, nil, ops, nil); err != nil {
		return fmt.Errorf("catalog: write %s: %w", t.describe(records[0]), err)
	}
	return nil
}

func deletePlain[T Record](ctx context.Context, e etcd, t descriptor[T], id string) error {
	if err := e.Delete(ctx, t.key(id)); err != nil {
		return fmt.Errorf("catalog: delete %s %s: %w", t.kind, id, err)
	}
	return nil
}

// PutSecret creates one of the cluster's internal secrets. It returns ErrExists if the name is
// taken.
func (s *Store) PutSecret(ctx context.Context, name string, value []byte) error {
	key := secretsPrefix + name
	res, err := s.etcd.Txn(ctx, []clientv3.Cmp{absent(key)}, []clientv3.Op{clientv3.OpPut(key, string(value))}, nil)
	if err != nil {
		return fmt.Errorf("catalog: write secret %s: %w", name, err)
	}
	if !res.Succeeded {
		return fmt.Errorf("secret %s: %w", name, ErrExists)
	}
	return nil
}

// GetSecret reads one of the cluster's internal secrets.
func (s *Store) GetSecret(ctx context.Context, name string) ([]byte, error) {
	return getSecret(ctx, s.etcd, name)
}

// KeepSecret keeps the internal secret with the given name, and deletes all others whose names
// start with prefix.
func (s *Store) KeepSecret(ctx context.Context, prefix, name string) error {
	res, err := s.etcd.Get(ctx, secretsPrefix+prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("catalog: list secrets with prefix %s: %w", prefix, err)
	}
	for _, kv := range res.Kvs {
		if string(kv.Key) == secretsPrefix+name {
			continue
		}
		if err := s.etcd.Delete(ctx, string(kv.Key)); err != nil {
			return fmt.Errorf("catalog: delete old secret: %w", err)
		}
	}
	return nil
}

// ServerKey returns the etcd key of a server's record.
func ServerKey(id string) string { return servers.key(id) }

// OwnSecret is like GetSecret, but reads from one etcd member's local data without contacting the
// other members.
func OwnSecret(ctx context.Context, member *clientv3.Client, name string) ([]byte, error) {
	return getSecret(ctx, etcd{Client: member}, name, clientv3.WithSerializable())
}

func getSecret(ctx context.Context, e etcd, name string, opts ...clientv3.OpOption) ([]byte, error) {
	res, err := e.Get(ctx, secretsPrefix+name, opts...)
	if err != nil {
		return nil, fmt.Errorf("catalog: read secret %s: %w", name, err)
	}
	if len(res.Kvs) == 0 {
		return nil, fmt.Errorf("secret %s: %w", name, ErrNotFound)
	}
	return res.Kvs[0].Value, nil
}

// Unavailable reports whether err indicates that no quorum of voters is reachable, so that a retry
// may succeed.
func Unavailable(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	var s interface{ GRPCStatus() *status.Status }
	if errors.As(err, &s) {
		return s.GRPCStatus().Code() == codes.Unavailable
	}
	var e interface{ Code() codes.Code } // etcd's error type
	return errors.As(err, &e) && e.Code() == codes.Unavailable
}

// machineParts allocates any missing submessages of a machine record, so that callers can assign to
// their fields.
func machineParts(m *catalogv1.Machine) {
	m.Spec = cmp.Or(m.Spec, &argonv1.MachineSpec{})
	m.Run = cmp.Or(m.Run, &catalogv1.MachineRun{})
	m.Assignment = cmp.Or(m.Assignment, &catalogv1.Assignment{})
	m.Status = cmp.Or(m.Status, &catalogv1.MachineStatus{})
}
