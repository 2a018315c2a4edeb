package catalog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file versions the catalog's schema (docs/decisions/0117). A binary works with every version from OldestSchema to
// SchemaVersion, so servers can be upgraded and downgraded one at a time. Raising the catalog's version then locks out
// the older binaries, and only afterwards are records rewritten.

// The range of schema versions that this binary supports. A new cluster gets SchemaVersion.
const (
	OldestSchema  = 3
	SchemaVersion = OldestSchema + len(migrations)
)

// migration converts the records of one kind to the next schema version. convert must accept its own results.
type migration struct {
	kind    string
	convert func(Record)
}

// migrations has one entry for each version after OldestSchema.
var migrations = [...]migration{
	{KindTask, useStandardMethods},
	{}, // PatchedBackupsSchema converts nothing.
	{}, // Nor does EncryptionSchema.
	{}, // Nor does FailoverSchema.
	{}, // Nor does FaultToleranceSchema.
}

// PatchedBackupsSchema is the first version whose binaries all read backups with patches.
const PatchedBackupsSchema = 5

// EncryptionSchema is the first version whose binaries all unlock disks, and keep volumes on encrypted ones.
const EncryptionSchema = 6

// FailoverSchema is the first version whose binaries all act as failover targets.
const FailoverSchema = 7

// FaultToleranceSchema is the first version whose binaries all respect a standby.
const FaultToleranceSchema = 8

// useStandardMethods lets the leader follow the tasks that former RPCs have started.
func useStandardMethods(r Record) {
	t := r.(*argonv1.Task)
	t.Procedure = cmp.Or(map[string]string{
		"/argon.v1.MachineService/CreateMachine": "/argon.v1.ResourceService/CreateResource#machine",
		"/argon.v1.AppService/SetApp":            "/argon.v1.ResourceService/UpdateResource#app",
		"/argon.v1.VolumeService/SetVolume":      "/argon.v1.ResourceService/UpdateResource#volume",
	}[t.GetProcedure()], t.GetProcedure())
}

// checkSchema rejects a schema version that this binary does not support.
func checkSchema(version string) error {
	v, err := strconv.Atoi(version)
	switch {
	case err != nil:
		return fmt.Errorf("catalog: %w: %q is not a number; restore a backup", ErrSchema, version)
	case v > SchemaVersion:
		return fmt.Errorf("catalog: %w: found %d, but this binary supports up to %d; install the newer argon on this server",
			ErrSchema, v, SchemaVersion)
	case v < OldestSchema:
		return fmt.Errorf("catalog: %w: found %d, but this binary requires %d; install the older argon on this server",
			ErrSchema, v, OldestSchema)
	}
	return nil
}

// errOtherSchema asks for a commit to be repeated, because the catalog has another supported version than expected.
var errOtherSchema = errors.New("the schema version has changed")

// schemaGuard prevents an outdated binary from writing data that a newer one does not expect.
func (e etcd) schemaGuard() guard {
	return guard{key: schemaKey, value: e.schema.Load().(string), refused: func(found *mvccpb.KeyValue) error {
		if found == nil {
			return errNoCluster()
		}
		if err := checkSchema(string(found.Value)); err != nil {
			return err
		}
		e.schema.Store(string(found.Value))
		return errOtherSchema
	}}
}

// RaiseSchema adds the step to SchemaVersion, which cannot be undone. No server may still run an older binary.
func (x *Txn) RaiseSchema(ctx context.Context) error {
	_, err := x.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		c.MigratingFrom, c.SchemaVersion = cmp.Or(c.GetMigratingFrom(), c.GetSchemaVersion()), uint32(SchemaVersion)
	})
	x.changes = append(x.changes, change{
		what: "the schema version", verb: putting, ops: []clientv3.Op{clientv3.OpPut(schemaKey, strconv.Itoa(SchemaVersion))},
	})
	return err
}

// Migrate runs the next migration that RaiseSchema has left, if any. st must be the whole catalog. After an error, the
// caller should repeat the call with a newer state.
func (s *Store) Migrate(ctx context.Context, st *State) error {
	from := st.Cluster.GetMigratingFrom()
	if from == 0 {
		return nil
	}
	if next := int(from) - OldestSchema; next >= 0 && next < len(migrations) && migrations[next].convert != nil {
		if err := s.convertAll(ctx, st, migrations[next]); err != nil {
			return fmt.Errorf("migrate from schema version %d: %w", from, err)
		}
	}
	txn := s.Txn()
	_, err := txn.ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if c.GetMigratingFrom() == from {
			c.MigratingFrom++
		}
		if c.GetMigratingFrom() >= c.GetSchemaVersion() {
			c.MigratingFrom = 0
		}
	})
	if err != nil {
		return err
	}
	return txn.Commit(ctx)
}

func (s *Store) convertAll(ctx context.Context, st *State, m migration) error {
	k := kindOf(Ref{Kind: m.kind})
	for old := range k.all(st) {
		r := proto.Clone(old)
		if m.convert(r); proto.Equal(old, r) {
			continue
		}
		if err := k.replace(s.Txn(), r, old).Commit(ctx); err != nil {
			return err
		}
	}
	return nil
}
