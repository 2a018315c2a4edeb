package catalog

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file says what a server that never votes may do with the catalog's etcd: functions on values.
// Who carries that out is internal/cluster (confine.go), and docs/decisions/0053 says why.
//
// Such a server reads everything but secrets and tokens. It writes what it has seen and done itself:
// its lease, events, and the records of what lies or runs on it. What there is to be, and who belongs
// to the cluster, it can't change.

// ErrBehind: a state is from before the record that is to be changed. A newer one will tell.
var ErrBehind = errors.New("the state is from before the change")

// Permits says why a server that never votes may not make a request of etcd; nil: it may. st is the
// whole catalog. ErrBehind.
func (st *State) Permits(serverID string, request any) error {
	p := permits{st: st, serverID: serverID}
	switch r := request.(type) {
	case *etcdserverpb.RangeRequest:
		return mayRead(r.GetKey(), r.GetRangeEnd())
	case *etcdserverpb.WatchCreateRequest:
		return mayRead(r.GetKey(), r.GetRangeEnd())
	case *etcdserverpb.PutRequest:
		return p.put(r)
	case *etcdserverpb.DeleteRangeRequest:
		return p.remove(r)
	case *etcdserverpb.TxnRequest:
		return p.txn(r)
	case *etcdserverpb.LeaseGrantRequest, *etcdserverpb.LeaseTimeToLiveRequest, *etcdserverpb.MemberListRequest, *etcdserverpb.StatusRequest:
		return nil
	}
	return fmt.Errorf("%T is for servers that may vote", request)
}

// permits are those of one server for one request.
type permits struct {
	st       *State
	serverID string
	// guards are the revisions that records must have for the request to change anything, by their keys.
	guards map[string]int64
}

// txn looks at each operation. One that is in a transaction within it would have other guards.
func (p permits) txn(r *etcdserverpb.TxnRequest) error {
	p.guards = map[string]int64{}
	for _, c := range r.GetCompare() {
		if err := mayRead(c.GetKey(), c.GetRangeEnd()); err != nil {
			return err // whoever may compare a secret can find it out
		}
		if c.GetTarget() == etcdserverpb.Compare_MOD && c.GetResult() == etcdserverpb.Compare_EQUAL && len(c.GetRangeEnd()) == 0 {
			p.guards[string(c.GetKey())] = c.GetModRevision()
		}
	}
	unguarded := permits{st: p.st, serverID: p.serverID}
	return errors.Join(p.operations(r.GetSuccess()), unguarded.operations(r.GetFailure()))
}

func (p permits) operations(ops []*etcdserverpb.RequestOp) error {
	for _, op := range ops {
		var err error
		switch r := op.GetRequest().(type) {
		case *etcdserverpb.RequestOp_RequestRange:
			err = mayRead(r.RequestRange.GetKey(), r.RequestRange.GetRangeEnd())
		case *etcdserverpb.RequestOp_RequestPut:
			err = p.put(r.RequestPut)
		case *etcdserverpb.RequestOp_RequestDeleteRange:
			err = p.remove(r.RequestDeleteRange)
		default:
			err = fmt.Errorf("%T is for servers that may vote", r)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// mayRead refuses secrets and tokens. key and end are a range as etcd has them.
func mayRead(key, end []byte) error {
	for _, hidden := range []string{secretsPrefix, tokensPrefix} {
		within := strings.HasPrefix(string(key), hidden)
		before := len(end) > 0 && string(key) < hidden && (bytes.Equal(end, []byte{0}) || string(end) > hidden)
		if within || before {
			return fmt.Errorf("what is below %s is for servers that may vote", hidden)
		}
	}
	return nil
}

func (p permits) put(r *etcdserverpb.PutRequest) error {
	key := string(r.GetKey())
	kind, id, _ := strings.Cut(strings.TrimPrefix(key, statePrefix), "/")
	switch {
	case !p.st.Servers.Has(p.serverID):
		return fmt.Errorf("server %s was removed, or %w", p.serverID, ErrBehind)
	case strings.HasPrefix(key, eventsPrefix):
		return nil
	case !strings.HasPrefix(key, statePrefix):
	case key == clusterKey:
		return p.wantsKeys(r.GetValue())
	case kind == KindLease, kind == KindUsage:
		if id == p.serverID {
			return nil
		}
	case kind == KindVolumeStatus:
		return p.concerned(Ref{KindVolume, id})
	case kind == KindServer, kind == KindMachine, kind == KindVolume, kind == KindImage, kind == KindCheckpoint:
		return p.change(Ref{kind, id}, key, r.GetValue())
	}
	return p.refuse("change " + key)
}

// wantsKeys lets a server be the first one where a program keeps something in the cluster: that begins the
// programs' etcd, and nothing else of the cluster's record changes.
func (p permits) wantsKeys(value []byte) error {
	is := &argonv1.Cluster{}
	if err := proto.Unmarshal(value, is); err != nil {
		return fmt.Errorf("the cluster record is damaged: %w", err)
	}
	now := p.st.Cluster.GetKeys()
	begun := slices.ContainsFunc(now.GetMembers(), func(m *argonv1.KeysMember) bool { return m.GetMemberId() != 0 })
	if is.Keys = now; !begun && proto.Equal(is, p.st.Cluster) {
		return nil
	}
	return fmt.Errorf("%w, or %w", p.refuse("change the cluster"), ErrBehind)
}

func (p permits) remove(r *etcdserverpb.DeleteRangeRequest) error {
	key := string(r.GetKey())
	kind, id, _ := strings.Cut(strings.TrimPrefix(key, statePrefix), "/")
	switch {
	case len(r.GetRangeEnd()) > 0 || !strings.HasPrefix(key, statePrefix):
	case (kind == KindLease || kind == KindUsage) && id == p.serverID:
		return nil
	case kind == KindVolumeStatus:
		return p.concerned(Ref{KindVolume, id})
	}
	return p.refuse("delete " + key)
}

func (p permits) refuse(what string) error {
	return fmt.Errorf("server %s never votes, and may not %s", p.serverID, what)
}

// change is that of a record which there is.
func (p permits) change(r Ref, key string, value []byte) error {
	revision, guarded := p.guards[key]
	if !guarded || revision == 0 {
		return p.refuse("make " + key + ", or change it unseen")
	}
	k := kindOf(r)
	was := k.record(p.st, r.ID)
	switch at := revisionOf(was); {
	case at < revision:
		return fmt.Errorf("%s: %w", key, ErrBehind)
	case at > revision:
		return nil // it comes to nothing: the guard does not hold
	}
	if err := p.concerned(r); err != nil {
		return err
	}
	is := was.ProtoReflect().New().Interface()
	if err := proto.Unmarshal(value, is); err != nil {
		return fmt.Errorf("%s is damaged: %w", key, err)
	}
	if field := settled(was, is); field != "" {
		return p.refuse("change the " + field + " of " + key)
	}
	return nil
}

// revisionOf is that of a record's last change; 0 if there is none.
func revisionOf(r proto.Message) int64 {
	if r, ok := r.(interface{ GetMeta() *argonv1.Meta }); ok {
		return r.GetMeta().GetRevision()
	}
	return 0
}

// concerned refuses what has nothing to do with the server.
func (p permits) concerned(r Ref) error {
	if r.Kind == KindServer {
		if r.ID != p.serverID {
			return p.refuse("change server " + r.ID)
		}
		return nil
	}
	links := kindOf(r).links(p.st, r.ID)
	if slices.ContainsFunc([]string{toServer(p.serverID), toOrigin(p.serverID), toLast(p.serverID)}, func(own string) bool { return slices.Contains(links, own) }) {
		return nil
	}
	// Others may concern it by what runs there: most often its links say so already.
	if r.Kind != KindMachine {
		if _, near := concerning(p.st, p.serverID, nil).refs[r]; near {
			return nil
		}
	}
	return p.refuse("change " + r.Kind + " " + r.ID + ", which is not on it")
}

// settled names the part of a record that was decided elsewhere, and differs; empty: none does.
func settled(was, is proto.Message) string {
	switch was := was.(type) {
	case *argonv1.Machine:
		is := is.(*argonv1.Machine)
		switch {
		case !proto.Equal(was.GetSpec(), is.GetSpec()):
			return "spec"
		case !proto.Equal(was.GetCopyOf(), is.GetCopyOf()):
			return "program"
		}
	case *argonv1.Server:
		is := is.(*argonv1.Server)
		switch {
		case was.GetNeverVotes() != is.GetNeverVotes(), was.GetWitness() != is.GetWitness(), was.GetVoterRole() != is.GetVoterRole(), was.GetMemberId() != is.GetMemberId():
			return "vote"
		case was.GetCertificateSerial() != is.GetCertificateSerial():
			return "certificate"
		}
	}
	return ""
}
