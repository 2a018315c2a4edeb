package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// ownVoterRetry is the pause after this server's etcd could not be brought to
// what its record says.
const ownVoterRetry = 500 * time.Millisecond

// RunVoters makes this server's record follow its address, its own etcd the
// record, and the client the voters, until ctx ends. ErrRemoved when the server is not part of
// the cluster any more; but not while it votes: the leader has another vote in
// its place first, or there might be no majority left.
func (m *Member) RunVoters(ctx context.Context, view *catalog.View) error {
	p, err := m.running()
	if err != nil {
		return err
	}
	follow := logLimiter{log: m.opts.Log, about: "this server's etcd is not as it should be; trying again"}
	trust := logLimiter{log: m.opts.Log, about: "this server does not trust the authorities that it should; trying again"}
	moved := logLimiter{log: m.opts.Log, about: "this server's record is not as it should be; trying again"}
	keep := logLimiter{log: m.opts.Log, about: "the voters' addresses can't be kept"}
	m.confinement.view.Store(view)
	feed, elsewhere := view.Feed(), false // some server may be where it was not
	defer feed.Close()
	for ctx.Err() == nil {
		changed := view.Changed()
		wait := time.Duration(-1)
		if st, changes := feed.Take(); st == nil && isClosed(p.creds.removed.told) {
			return p.belongs(nil)
		} else if st != nil {
			m.servers.Store(int64(st.Servers.Len()))
			elsewhere = elsewhere || changes.Any(catalog.KindServer)
			own := st.Servers.Get(p.id.ServerID)
			if isClosed(p.creds.removed.told) { // its view is told nothing any more
				own = nil
			}
			removed := p.belongs(own)
			if removed != nil && !m.stillMember(ctx, p) {
				return removed
			}
			if removed != nil {
				_ = backoff.Sleep(ctx, ownVoterRetry)
				continue
			}
			p.creds.demoted.Store(record.Confined(own))
			if trust.tell(ctx, m.followCAs(ctx, p, st)) {
				wait = ownVoterRetry
			}
			if moved.tell(ctx, m.keepRecord(ctx, p, st)) {
				wait = ownVoterRetry
			}
			if follow.tell(ctx, errors.Join(m.catalogAssembly(p).followRecord(ctx, p, st), m.followKeys(ctx, p, st))) {
				wait = ownVoterRetry
			}
			elsewhere = elsewhere && keep.tell(ctx, m.followVoters(p, st))
		}
		if wait >= 0 {
			_ = backoff.Sleep(ctx, wait)
			continue
		}
		select {
		case <-changed:
		case <-p.creds.removed.told:
		case <-m.seat.failed():
			_ = backoff.Sleep(ctx, ownVoterRetry)
		case <-m.keys.failed():
			_ = backoff.Sleep(ctx, ownVoterRetry)
		case <-ctx.Done():
		}
	}
	return nil
}

// keepRecord writes into this server's record where it is, until when its certificate is
// good, and whom it trusts, if that is not what the record says. Everybody else follows the
// record.
func (m *Member) keepRecord(ctx context.Context, p *parts, st *catalog.State) error {
	log, now := m.opts.Log, p.creds.now()
	is := &argonv1.Server{
		Address: p.id.Address, CertificateExpires: timestamppb.New(now.who.Expires),
		TrustedCas: m.trusts(p), IssuingCa: caIDs([]*x509.Certificate{now.signer})[0],
	}
	holds := func(s *argonv1.Server) bool {
		return s.GetAddress() == is.GetAddress() && proto.Equal(s.GetCertificateExpires(), is.GetCertificateExpires()) &&
			slices.Equal(s.GetTrustedCas(), is.GetTrustedCas()) && s.GetIssuingCa() == is.GetIssuingCa()
	}
	if holds(st.Servers.Get(p.id.ServerID)) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	was := ""
	s, err := p.store.Servers.Update(ctx, p.id.ServerID, func(s *argonv1.Server) error {
		if was = s.GetAddress(); holds(s) {
			return catalog.ErrUnchanged
		}
		s.CertificateExpires, s.TrustedCas, s.IssuingCa = is.GetCertificateExpires(), is.GetTrustedCas(), is.GetIssuingCa()
		if was != p.id.Address {
			s.Address = p.id.Address
			s.AddressChanges++
		}
		return nil
	})
	if err != nil {
		return err
	}
	if was == p.id.Address {
		return nil
	}
	log.Info("the cluster was told of this server's new address", "was", was, "address", p.id.Address)
	return p.store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "server", SubjectId: p.id.ServerID, ServerId: p.id.ServerID,
		SubjectName: s.GetMeta().GetName(), Reason: "server-moved",
		Message: fmt.Sprintf("it is at %s now, no more at %s", p.id.Address, was),
	})
}

// stillMember reports whether etcd counts on this server, as far as can be told.
func (m *Member) stillMember(ctx context.Context, p *parts) bool {
	id, failed := m.seat.member()
	if id == 0 || failed {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	list, err := p.client.MemberList(ctx)
	return err != nil || slices.ContainsFunc(list.Members, func(one *etcdserverpb.Member) bool { return one.ID == id })
}

// followRecord starts or stops an etcd here.
func (a *assembly) followRecord(ctx context.Context, p *parts, st *catalog.State) error {
	running, failed := a.seat.member()
	recorded := running == a.memberID(st.Servers.Get(p.id.ServerID))
	if recorded && !failed {
		return nil
	}
	// What etcd says counts, not a view that may be behind.
	asking, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	list, err := a.client.MemberList(asking)
	if errors.Is(err, errConfined) { // A voter says so only to a server that is not a member.
		return a.seat.forget()
	}
	if err != nil && recorded && running != 0 {
		// Perhaps there is no majority for want of this very member.
		a.seat.stop()
		return a.seat.start(context.WithoutCancel(ctx), a.config)
	}
	if err != nil {
		return fmt.Errorf("list etcd's members: %w", err)
	}
	members := a.membersOf(list.Members, &st.Servers, nil)
	mine := slices.IndexFunc(members, func(m member) bool { return m.server == p.id.ServerID })
	switch {
	case mine >= 0 && members[mine].id == running && !failed:
		return nil
	case mine >= 0 && members[mine].id == running:
		// And start it again, with what it has, however often that fails: a
		// member that came back without would have forgotten whom it voted for
		// and what it has acknowledged.
		a.seat.stop()
	default:
		if err := a.seat.forget(); err != nil {
			return err
		}
	}
	if mine < 0 {
		return nil
	}
	return a.join(ctx, p, list.Members, members[mine].id)
}

// join starts etcd as the member that was added for this server. The others
// are those that etcd names: one may be of a server that was removed, and lets
// this one vote in its place.
func (a *assembly) join(ctx context.Context, p *parts, members []*etcdserverpb.Member, own uint64) error {
	var peers []string
	for _, one := range members {
		name := fmt.Sprintf("%x", one.ID) // what others are called does not matter
		if one.ID == own {
			name = p.id.ServerID
		}
		for _, url := range one.PeerURLs {
			peers = append(peers, name+"="+url)
		}
	}
	c := a.config
	c.peers, c.joining = strings.Join(peers, ","), true
	// Not bounded: etcd keeps it.
	return a.seat.start(context.WithoutCancel(ctx), c)
}

// followVoters leads the client to the voters, and keeps in server.json where
// they are, for the next start.
func (m *Member) followVoters(p *parts, st *catalog.State) error {
	var voters []string
	for _, s := range st.Voters() {
		voters = append(voters, urlString(s.GetAddress(), int(s.GetEtcdPort())))
	}
	if len(voters) > 0 && !slices.Equal(voters, p.client.Endpoints()) {
		p.client.SetEndpoints(voters...)
	}
	enough := st.Voters()
	for s := range st.Servers.Values() {
		if len(enough) == len(voters)+maxRemembered {
			break
		}
		if s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER {
			enough = append(enough, s)
		}
	}
	return m.remember(remembered(enough))
}
