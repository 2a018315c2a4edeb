package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	prefix        = "/argon/"
	schemaKey     = prefix + "schema"
	statePrefix   = prefix + "state/"
	clusterKey    = statePrefix + "cluster"
	leasePrefix   = statePrefix + "lease/"
	namesPrefix   = prefix + "names/"
	uniquePrefix  = prefix + "unique/"
	tokensPrefix  = prefix + "tokens/"
	eventsPrefix  = prefix + "events/"
	auditPrefix   = prefix + "audit/"
	secretsPrefix = prefix + "secrets/"
	// fullKey is there while the catalog is full.
	fullKey = statePrefix + "full"
	// contentPrefix and contentOfPrefix: see content.go.
	contentPrefix   = prefix + "content/"
	contentOfPrefix = prefix + "content-of/"
)

// SchemaVersion is the layout that this program writes and understands.
const SchemaVersion = 3

// Errors of Open and Create, and of writing when the catalog has changed
// hands since.
var (
	// ErrSchema: the catalog's layout is one this program does not know.
	ErrSchema = errors.New("the catalog's layout is not known to this argon")
	// ErrNoCluster: etcd has no catalog.
	ErrNoCluster = errors.New("there is no cluster here")
)

// Store is the catalog of one cluster. Safe for concurrent use.
type Store struct {
	etcd etcd

	Servers  *Table[*argonv1.Server]
	Images   *Table[*argonv1.Image]
	Volumes  *Table[*argonv1.Volume]
	Machines *Table[*argonv1.Machine]
	Networks *Table[*argonv1.Network]
	Firewall *Table[*argonv1.FirewallRule]
	Apps     *Table[*argonv1.App]
	Secrets  *Table[*argonv1.Secret]
	Tokens   *Table[*argonv1.Token]
	Events   *Events
	// Audit is who has asked for what. It is kept apart, so that a lost rack's events don't push it out.
	Audit *Events

	FloatingIPs *Table[*argonv1.FloatingIP]
	Checkpoints *Table[*argonv1.Checkpoint]
	Clients     *Table[*argonv1.ClientCertificate]
}

// Create writes the catalog of a new cluster, and the layout's version into
// c. ErrExists if there is one.
func Create(ctx context.Context, cli *clientv3.Client, c *argonv1.Cluster) (*Store, error) {
	c.SchemaVersion = SchemaVersion
	value, err := proto.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("catalog: encode the cluster record: %w", err)
	}
	res, err := etcd{Client: cli}.Txn(ctx, []clientv3.Cmp{absent(schemaKey)}, []clientv3.Op{
		clientv3.OpPut(schemaKey, strconv.Itoa(SchemaVersion)),
		clientv3.OpPut(clusterKey, string(value)),
	}, nil)
	if err != nil {
		return nil, fmt.Errorf("catalog: create: %w", err)
	}
	if !res.Succeeded {
		return nil, fmt.Errorf("catalog: a cluster %w", ErrExists)
	}
	return NewStore(cli), nil
}

// Open opens a cluster's catalog. ErrNoCluster, ErrSchema.
func Open(ctx context.Context, cli *clientv3.Client) (*Store, error) {
	return OpenConfinable(ctx, cli, nil)
}

// OpenConfinable is Open for a server whose roles can change. The store calls confined before each
// operation, and uses the result in place of etcd unless it is nil.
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
	return fmt.Errorf("catalog: %w: etcd is empty, or of something else; look at --dir, and see `argon init` and `argon join`", ErrNoCluster)
}

// checkSchema refuses a layout that this program does not know.
func checkSchema(version string) error {
	v, err := strconv.Atoi(version)
	switch {
	case err != nil:
		return fmt.Errorf("catalog: %w: its version is %q, which is none; restore a backup", ErrSchema, version)
	case v > SchemaVersion:
		return fmt.Errorf("catalog: %w: it has version %d and this program knows up to %d; install the newer argon on this server", ErrSchema, v, SchemaVersion)
	case v < SchemaVersion:
		return fmt.Errorf("catalog: %w: it has version %d and this program needs %d; install the older argon on this server", ErrSchema, v, SchemaVersion)
	}
	return nil
}

func newStore(e etcd) *Store {
	return &Store{
		etcd:        e,
		Servers:     &Table[*argonv1.Server]{e, servers},
		Images:      &Table[*argonv1.Image]{e, images},
		Volumes:     &Table[*argonv1.Volume]{e, volumes},
		Machines:    &Table[*argonv1.Machine]{e, machines},
		Networks:    &Table[*argonv1.Network]{e, networks},
		FloatingIPs: &Table[*argonv1.FloatingIP]{e, floatingIPs},
		Firewall:    &Table[*argonv1.FirewallRule]{e, firewall},
		Apps:        &Table[*argonv1.App]{e, apps},
		Secrets:     &Table[*argonv1.Secret]{e, secrets},
		Checkpoints: &Table[*argonv1.Checkpoint]{e, checkpoints},
		Clients:     &Table[*argonv1.ClientCertificate]{e, clients},
		Tokens:      &Table[*argonv1.Token]{e, tokens},
		Events:      &Events{etcd: e, prefix: eventsPrefix, now: time.Now},
		Audit:       &Events{etcd: e, prefix: auditPrefix, now: time.Now},
	}
}

// Client is the etcd client that the store uses.
func (s *Store) Client() *clientv3.Client { return s.etcd.Client }

// Cluster reads the record about the whole.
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
		return nil, 0, fmt.Errorf("catalog: read the cluster record: %w", err)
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

// ChangeCluster changes the record about the whole, and begins anew when somebody
// else did so in between. It returns what was written.
func (s *Store) ChangeCluster(ctx context.Context, alter func(*argonv1.Cluster)) (*argonv1.Cluster, error) {
	for {
		c, revision, err := s.readCluster(ctx)
		if err != nil {
			return nil, err
		}
		alter(c)
		value, err := proto.Marshal(c)
		if err != nil {
			return nil, fmt.Errorf("catalog: encode the cluster record: %w", err)
		}
		_, err = commit(ctx, s.etcd, []change{{
			what: "the cluster record", key: clusterKey,
			guards: []guard{{key: clusterKey, revision: revision, refused: changed}},
			ops:    []clientv3.Op{clientv3.OpPut(clusterKey, string(value))},
		}})
		if !errors.Is(err, ErrConflict) {
			return c, err
		}
	}
}

// PutLease says that a server is alive, for as long as the etcd lease lasts:
// the lease's end deletes it. A newer run of the server takes it over.
func (s *Store) PutLease(ctx context.Context, id clientv3.LeaseID, l *argonv1.Lease) error {
	value, err := proto.Marshal(l)
	if err != nil {
		return fmt.Errorf("catalog: encode a lease: %w", err)
	}
	if err := s.etcd.Put(ctx, leasePrefix+l.GetServerId(), string(value), clientv3.WithLease(id)); err != nil {
		return fmt.Errorf("catalog: write the lease of server %s: %w", l.GetServerId(), err)
	}
	return nil
}

// LeaseID returns the etcd lease that a server's lease record is attached to, or clientv3.NoLease.
func (s *Store) LeaseID(ctx context.Context, serverID string, opts ...clientv3.OpOption) (clientv3.LeaseID, error) {
	res, err := s.etcd.Get(ctx, leasePrefix+serverID, opts...)
	if err != nil {
		return clientv3.NoLease, fmt.Errorf("catalog: read the lease of server %s: %w", serverID, err)
	}
	if len(res.Kvs) == 0 {
		return clientv3.NoLease, nil
	}
	return clientv3.LeaseID(res.Kvs[0].Lease), nil
}

// Revision returns the catalog's newest revision.
func (s *Store) Revision(ctx context.Context) (int64, error) {
	if remote := s.etcd.remote(); remote != nil {
		return remote.Revision(ctx)
	}
	// A linearizable read of one key gives the revision of the whole.
	res, err := s.etcd.Get(ctx, schemaKey, clientv3.WithCountOnly())
	if err != nil {
		return 0, fmt.Errorf("catalog: ask for the newest revision: %w", err)
	}
	return res.Header.Revision, nil
}

// PutVolumeStatus tells what volumes' holders see. The last one wins.
func (s *Store) PutVolumeStatus(ctx context.Context, st ...*argonv1.VolumeStatus) error {
	if remote := s.etcd.remote(); remote != nil {
		return remote.PutVolumeStatus(ctx, st)
	}
	return putPlain(ctx, s.etcd, volumeStatus, st...)
}

// DeleteVolumeStatus forgets it.
func (s *Store) DeleteVolumeStatus(ctx context.Context, volumeID string) error {
	return deletePlain(ctx, s.etcd, volumeStatus, volumeID)
}

// PutUsage tells what is on a server's disk. The last one wins.
func (s *Store) PutUsage(ctx context.Context, u *argonv1.Usage) error {
	if remote := s.etcd.remote(); remote != nil {
		return remote.PutUsage(ctx, u)
	}
	return putPlain(ctx, s.etcd, usage, u)
}

// DeleteUsage forgets it.
func (s *Store) DeleteUsage(ctx context.Context, serverID string) error {
	return deletePlain(ctx, s.etcd, usage, serverID)
}

// putPlain writes records that only one writes, whatever was there.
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

// PutSecret writes one of the cluster's own secrets, once: ErrExists if there is one of this name.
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

// GetSecret reads one of those.
func (s *Store) GetSecret(ctx context.Context, name string) ([]byte, error) {
	return getSecret(ctx, s.etcd, name)
}

// KeepSecret removes all secrets whose names begin so, but one.
func (s *Store) KeepSecret(ctx context.Context, prefix, name string) error {
	res, err := s.etcd.Get(ctx, secretsPrefix+prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return fmt.Errorf("catalog: list the secrets %s: %w", prefix, err)
	}
	for _, kv := range res.Kvs {
		if string(kv.Key) == secretsPrefix+name {
			continue
		}
		if err := s.etcd.Delete(ctx, string(kv.Key)); err != nil {
			return fmt.Errorf("catalog: delete an old secret: %w", err)
		}
	}
	return nil
}

// ServerKey is where etcd has a server's record.
func ServerKey(id string) []byte { return []byte(servers.key(id)) }

// OwnSecret is GetSecret as a member of etcd has it, without asking the others.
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

// Unavailable reports whether an error means that no majority of the voters
// answers, so that the same may succeed later.
func Unavailable(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) {
		return true
	}
	var s interface{ GRPCStatus() *status.Status }
	if errors.As(err, &s) {
		return s.GRPCStatus().Code() == codes.Unavailable
	}
	var e interface{ Code() codes.Code } // etcd's own
	return errors.As(err, &e) && e.Code() == codes.Unavailable
}

// machineParts makes the parts that every machine's record has, so that whoever changes
// one may write into them.
func machineParts(m *argonv1.Machine) {
	m.Spec = cmp.Or(m.Spec, &argonv1.MachineSpec{})
	m.Run = cmp.Or(m.Run, &argonv1.MachineRun{})
	m.Assignment = cmp.Or(m.Assignment, &argonv1.Assignment{})
	m.Status = cmp.Or(m.Status, &argonv1.MachineStatus{})
}
