package catalog

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file declares the kinds of records, each once: what one is called, where a
// state has those of its kind, and what they are linked to.

var (
	servers = named(KindServer,
		func() *argonv1.Server { return &argonv1.Server{} },
		func(r *argonv1.Server) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.Server] { return &st.Servers }, serverLinks)
	images = named(KindImage,
		func() *argonv1.Image { return &argonv1.Image{} },
		func(r *argonv1.Image) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.Image] { return &st.Images }, imageLinks)
	volumes = named(KindVolume,
		func() *argonv1.Volume { return &argonv1.Volume{} },
		func(r *argonv1.Volume) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.Volume] { return &st.Volumes }, volumeLinks)
	machines = named(KindMachine,
		func() *argonv1.Machine { return &argonv1.Machine{} },
		func(r *argonv1.Machine) **argonv1.Meta { return &r.Meta }).
		having(machineParts).
		claiming(machineClaims()).
		booting(func(m *argonv1.Machine) *argonv1.CloudInit { return m.GetSpec().GetCloudInit() }).
		in(func(st *State) *Records[*argonv1.Machine] { return &st.Machines }, machineLinks)
	checkpoints = named(KindCheckpoint,
		func() *argonv1.Checkpoint { return &argonv1.Checkpoint{} },
		func(r *argonv1.Checkpoint) **argonv1.Meta { return &r.Meta }).
		booting(func(r *argonv1.Checkpoint) *argonv1.CloudInit { return r.GetMachine().GetSpec().GetCloudInit() }).
		in(func(st *State) *Records[*argonv1.Checkpoint] { return &st.Checkpoints }, checkpointLinks)
	networks = named(KindNetwork,
		func() *argonv1.Network { return &argonv1.Network{} },
		func(r *argonv1.Network) **argonv1.Meta { return &r.Meta }).
		claiming(networkClaims()).
		in(func(st *State) *Records[*argonv1.Network] { return &st.Networks }, networkLinks)
	floatingIPs = named(KindFloatingIP,
		func() *argonv1.FloatingIP { return &argonv1.FloatingIP{} },
		func(r *argonv1.FloatingIP) **argonv1.Meta { return &r.Meta }).
		claiming(addressClaims()).
		in(func(st *State) *Records[*argonv1.FloatingIP] { return &st.FloatingIPs }, addressLinks)
	firewall = named(KindFirewallRule,
		func() *argonv1.FirewallRule { return &argonv1.FirewallRule{} },
		func(r *argonv1.FirewallRule) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.FirewallRule] { return &st.Firewall }, firewallLinks)
	apps = named(KindApp,
		func() *argonv1.App { return &argonv1.App{} },
		func(r *argonv1.App) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.App] { return &st.Apps }, appLinks)
	secrets = named(KindSecret,
		func() *argonv1.Secret { return &argonv1.Secret{} },
		func(r *argonv1.Secret) **argonv1.Meta { return &r.Meta }).
		in(func(st *State) *Records[*argonv1.Secret] { return &st.Secrets }, secretLinks)

	// clients are certificates: two of one client have one name.
	clients = traits[*argonv1.ClientCertificate]{
		kind:         KindClient,
		prefix:       statePrefix + KindClient + "/",
		fresh:        func() *argonv1.ClientCertificate { return &argonv1.ClientCertificate{} },
		id:           (*argonv1.ClientCertificate).GetSerial,
		prepare:      func(*argonv1.ClientCertificate) {},
		revision:     (*argonv1.ClientCertificate).GetRevision,
		created:      func(*argonv1.ClientCertificate) int64 { return 0 },
		setRevisions: func(r *argonv1.ClientCertificate, changed, _ int64) { r.Revision = changed },
	}.in(func(st *State) *Records[*argonv1.ClientCertificate] { return &st.Clients }, nil)
	// tokens have no names, and ids that are made by those who issue them. A state
	// is without them.
	tokens = traits[*argonv1.Token]{
		kind:         "token",
		prefix:       tokensPrefix,
		fresh:        func() *argonv1.Token { return &argonv1.Token{} },
		id:           (*argonv1.Token).GetId,
		prepare:      func(*argonv1.Token) {},
		revision:     (*argonv1.Token).GetRevision,
		created:      func(*argonv1.Token) int64 { return 0 },
		setRevisions: func(r *argonv1.Token, changed, _ int64) { r.Revision = changed },
	}

	// leases are written with PutLease only, and end by themselves.
	leases = traits[*argonv1.Lease]{
		kind:         KindLease,
		prefix:       leasePrefix,
		fresh:        func() *argonv1.Lease { return &argonv1.Lease{} },
		id:           (*argonv1.Lease).GetServerId,
		setRevisions: func(r *argonv1.Lease, changed, _ int64) { r.Revision = changed },
	}.in(func(st *State) *Records[*argonv1.Lease] { return &st.Leases }, nil)
	// volumeStatus has no revision: only a volume's holder writes it.
	volumeStatus = traits[*argonv1.VolumeStatus]{
		kind:         KindVolumeStatus,
		prefix:       statePrefix + KindVolumeStatus + "/",
		fresh:        func() *argonv1.VolumeStatus { return &argonv1.VolumeStatus{} },
		id:           (*argonv1.VolumeStatus).GetVolumeId,
		setRevisions: func(*argonv1.VolumeStatus, int64, int64) {},
	}.in(func(st *State) *Records[*argonv1.VolumeStatus] { return &st.VolumeStatus }, nil)
	// usage has no revision: only the server that it is of writes it.
	usage = traits[*argonv1.Usage]{
		kind:         KindUsage,
		prefix:       statePrefix + KindUsage + "/",
		fresh:        func() *argonv1.Usage { return &argonv1.Usage{} },
		id:           (*argonv1.Usage).GetServerId,
		setRevisions: func(*argonv1.Usage, int64, int64) {},
	}.in(func(st *State) *Records[*argonv1.Usage] { return &st.Usage }, nil)
)

// kind is what a state and a transaction need of every kind.
type kind interface {
	name() string
	// begin makes a state's records of this kind ones of its own: those of from, or
	// none if that is nil.
	begin(st, from *State)
	// relink makes the links of a state's records anew.
	relink(st *State)
	// apply makes the change of one key.
	apply(st *State, put bool, id string, kv *mvccpb.KeyValue) error
	// record is the one of an id; nil if there is none. links are its links.
	record(st *State, id string) proto.Message
	links(st *State, id string) []string
	// copyRecord puts the record that another state has, if it has one.
	copyRecord(st, from *State, id string)
	// decodeValue decodes a stored value.
	decodeValue(value []byte) (Record, error)
	// take puts a record as another state has it, or removes it if value is nil.
	take(st *State, id string, value []byte) error
	// changeOf is what a verb does to a record; ok: it is of this kind.
	changeOf(r Record, v verb) (c change, ok bool, err error)
}

// stateKinds are those that a state has; txnKinds can be part of a transaction.
var (
	stateKinds = []kind{servers, images, volumes, machines, checkpoints, networks, floatingIPs, firewall, apps, secrets, clients, leases, volumeStatus, usage}
	txnKinds   = []kind{servers, images, volumes, machines, checkpoints, networks, floatingIPs, firewall, apps, secrets, tokens}
)

// kindOf is a record's kind; nil if a state has none of it.
func kindOf(r Ref) kind {
	for _, k := range stateKinds {
		if k.name() == r.Kind {
			return k
		}
	}
	return nil
}

func (t traits[T]) name() string { return t.kind }

func (t traits[T]) begin(st, from *State) {
	if from == nil {
		*t.records(st) = Records[T]{linksOf: t.linksOf}
		return
	}
	*t.records(st) = t.records(from).clone()
}

func (t traits[T]) relink(st *State) {
	if r := t.records(st); t.linksOf != nil {
		r.linksOf = t.linksOf
		r.relink()
	}
}

func (t traits[T]) apply(st *State, put bool, id string, kv *mvccpb.KeyValue) error {
	if !put {
		t.records(st).Delete(id)
		return nil
	}
	r, err := t.decode(kv)
	if err != nil {
		return err
	}
	t.records(st).Put(id, r)
	return nil
}

func (t traits[T]) record(st *State, id string) proto.Message {
	if r, there := t.records(st).byID.Get(id); there {
		return r
	}
	return nil
}

func (t traits[T]) links(st *State, id string) []string {
	if r, there := t.records(st).byID.Get(id); there && t.linksOf != nil {
		return t.linksOf(r)
	}
	return nil
}

func (t traits[T]) copyRecord(st, from *State, id string) {
	if r, there := t.records(from).byID.Get(id); there {
		t.records(st).Put(id, r)
	}
}

func (t traits[T]) decodeValue(value []byte) (Record, error) {
	return t.decode(&mvccpb.KeyValue{Value: value})
}

func (t traits[T]) take(st *State, id string, value []byte) error {
	if value == nil {
		t.records(st).Delete(id)
		return nil
	}
	r := t.fresh()
	if err := proto.Unmarshal(value, r); err != nil {
		return fmt.Errorf("catalog: a %s record came damaged: %w", t.kind, err)
	}
	t.records(st).Put(id, r)
	return nil
}

func (t traits[T]) changeOf(r Record, v verb) (c change, ok bool, err error) {
	own, ok := r.(T)
	if !ok {
		return change{}, false, nil
	}
	c, err = t.change(own, v)
	return c, true, err
}

// change finds out what a verb does to a record of any kind.
func changeOf(r Record, v verb) (change, error) {
	for _, k := range txnKinds {
		if c, ok, err := k.changeOf(r, v); ok {
			return c, err
		}
	}
	return change{}, fmt.Errorf("catalog: %T cannot be part of a transaction", r)
}
