package catalog

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// State is a snapshot of the catalog at one revision. It omits events, tokens and the cluster's
// internal secrets. It holds either the full catalog or only the records relevant to one server
// (see scope.go). A State must not be modified once it is shared, and its records must never be
// modified. Records are keyed by ID, except that Leases and Usage are keyed by server ID.
type State struct {
	// Revision is the etcd revision. The state contains every write up to it and none after it.
	Revision     int64
	Cluster      *argonv1.Cluster
	Servers      Records[*argonv1.Server]
	Images       Records[*catalogv1.Image]
	Volumes      Records[*catalogv1.Volume]
	Machines     Records[*catalogv1.Machine]
	VolumeStatus Records[*argonv1.PrimaryStatus]
	Leases       Records[*argonv1.Lease]
	Checkpoints  Records[*catalogv1.Checkpoint]
	Networks     Records[*catalogv1.Network]
	FloatingIPs  Records[*catalogv1.FloatingIP]
	Firewall     Records[*catalogv1.FirewallRule]
	Routes       Records[*catalogv1.Route]
	Domains      Records[*catalogv1.Domain]
	Apps         Records[*catalogv1.App]
	Secrets      Records[*catalogv1.Secret]
	Stores       Records[*catalogv1.Store]
	Usage        Records[*argonv1.Usage]
	Projects     Records[*catalogv1.Project]
	Users        Records[*catalogv1.User]
	Groups       Records[*catalogv1.Group]
	Credentials  Records[*argonv1.Credential]
	Tasks        Records[*argonv1.Task]
	Notifiers    Records[*catalogv1.Notifier]
	DevicePools  Records[*catalogv1.DevicePool]

	ExternalShares Records[*catalogv1.ExternalShare]
	BackupTargets  Records[*catalogv1.BackupTarget]
	BackupPolicies Records[*catalogv1.BackupPolicy]
	BackupJobs     Records[*argonv1.BackupJob]

	// Clients holds the certificates of remote administrators, by serial number.
	Clients Records[*argonv1.ClientCertificate]
	// Full is true while the catalog rejects writes that would grow it.
	Full bool
	// ScopeServerID is set if this state holds only the records relevant to one server, and is that
	// server's ID. It is "" for the full catalog.
	ScopeServerID string
	// Damaged holds the records whose stored value cannot be decoded (damaged.go). It is empty in a
	// state that holds only part of the catalog. It must not be modified.
	Damaged map[Ref]struct{}

	// project is the project in which names are resolved. See In.
	project string
}

// NewState returns an empty State for the caller to fill.
func NewState() *State {
	st := &State{}
	for _, k := range stateKinds {
		k.initRecords(st, nil)
	}
	return st
}

// Clone returns a copy that the caller may modify until it is shared. Cloning takes constant time,
// and each modification copies only a few tree nodes. The records themselves are shared: they are
// replaced, never modified.
func (st *State) Clone() *State { return st.cloneIn(st.project) }

func (st *State) cloneIn(project string) *State {
	next := &State{
		Revision: st.Revision, Cluster: st.Cluster, Full: st.Full, ScopeServerID: st.ScopeServerID, Damaged: st.Damaged,
		project: project,
	}
	for _, k := range stateKinds {
		k.initRecords(next, st)
	}
	return next
}

// Relink rebuilds the secondary indexes. It is for callers, such as tests, that build a state by
// hand and modify records after adding them.
func (st *State) Relink() *State {
	for _, k := range stateKinds {
		k.relink(st)
	}
	return st
}

// apply applies the change of one key under statePrefix. It ignores unknown kinds, which a newer
// argon may have added.
func (st *State) apply(put bool, kv *mvccpb.KeyValue) error {
	name, id, _ := strings.Cut(strings.TrimPrefix(string(kv.Key), statePrefix), "/")
	switch name {
	case KindCluster:
		return st.applyCluster(put, kv)
	case KindFull:
		st.Full = put
		return nil
	}
	ref := Ref{name, id}
	k := kindOf(ref)
	if k == nil {
		return nil
	}
	damaged := k.apply(st, put, id, kv) != nil
	if st.markDamaged(ref, damaged); damaged && k.record(st, id) == nil {
		st.addPlaceholder(ref)
	}
	return nil
}

func (st *State) applyCluster(put bool, kv *mvccpb.KeyValue) error {
	if !put {
		return errNoCluster()
	}
	c := &argonv1.Cluster{}
	err := proto.Unmarshal(kv.Value, c)
	if err != nil && st.Cluster == nil {
		return fmt.Errorf("catalog: the cluster record is damaged: %w", err)
	}
	if st.markDamaged(Ref{Kind: KindCluster}, err != nil); err == nil {
		st.Cluster = c
	}
	return nil
}
