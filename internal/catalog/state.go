package catalog

import (
	"fmt"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// State is the whole catalog at one revision, without events, tokens and
// secrets, or what of it concerns one server (part.go). One that others see must not be changed, nor may its records, ever. Its
// records are by id; Leases and Usage by the server's id.
type State struct {
	// Revision is etcd's: everything written up to it is in here, nothing
	// written after it.
	Revision     int64
	Cluster      *argonv1.Cluster
	Servers      Records[*argonv1.Server]
	Images       Records[*argonv1.Image]
	Volumes      Records[*argonv1.Volume]
	Machines     Records[*argonv1.Machine]
	VolumeStatus Records[*argonv1.VolumeStatus]
	Leases       Records[*argonv1.Lease]
	Checkpoints  Records[*argonv1.Checkpoint]
	Networks     Records[*argonv1.Network]
	FloatingIPs  Records[*argonv1.FloatingIP]
	Firewall     Records[*argonv1.FirewallRule]
	Apps         Records[*argonv1.App]
	Secrets      Records[*argonv1.Secret]
	Usage        Records[*argonv1.Usage]
	// Clients are the certificates of remote administrators, by serial number.
	Clients Records[*argonv1.ClientCertificate]
	// Full: the catalog takes nothing that makes it larger.
	Full bool
	// Of is the server that this is the part of; empty: it is the whole.
	Of string
	// Damaged are the records whose stored value cannot be decoded (damaged.go). It is empty in a
	// part, and must not be modified.
	Damaged map[Ref]struct{}
}

// NewState is one without records, for its maker to fill.
func NewState() *State {
	st := &State{}
	for _, k := range stateKinds {
		k.begin(st, nil)
	}
	return st
}

// Clone is a state that its caller may change, until others see it. It costs the
// same whatever there is in it; a change costs what copying a few records' places
// does. Records are shared: they are replaced, never written to.
func (st *State) Clone() *State {
	next := &State{Revision: st.Revision, Cluster: st.Cluster, Full: st.Full, Of: st.Of, Damaged: st.Damaged}
	for _, k := range stateKinds {
		k.begin(next, st)
	}
	return next
}

// Relink finds out anew what the records are linked to. It is for who makes a state by
// hand, and writes to its records after they were put there, as tests do.
func (st *State) Relink() *State {
	for _, k := range stateKinds {
		k.relink(st)
	}
	return st
}

// apply makes the change of one key below statePrefix. A kind that it does not
// know is one that a newer argon has added, and is passed over.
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
