package membership

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/access"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/internal/loop"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// Manager reconciles the membership of the catalog etcd and of the app etcd. Every server calls
// Manager.Run, and the leader also calls Manager.Lead. All exported fields are required.
type Manager struct {
	// Session returns the local server's state and etcd clients, or an error if that server is not
	// running.
	Session func() (*etcd.Session, error)
	// Identity returns the current contents of server.json.
	Identity func() identity.Server
	// SaveEndpoints saves the endpoints that this server will use to reach the catalog after its
	// next start.
	SaveEndpoints func([]identity.Endpoint) error
	// SaveDataAddress stores the data address on which this server listens.
	SaveDataAddress func(string) error
	// Catalog and Apps are this server's members of the catalog etcd and of the app etcd.
	Catalog, Apps *etcd.Member
	// CatalogConfig returns the configuration of this server's member of the catalog etcd.
	CatalogConfig func(*identity.Server) etcd.Config
	// Access authorizes and limits the requests to the catalog etcd and the app etcd.
	Access *access.Policy
	Dir    identity.Dir
	// Boottime is the monotonic clock.
	Boottime func() time.Duration
	Log      *slog.Logger

	// appURLs are the peer URLs with which this server's member of the app etcd was started. Only
	// Run uses them.
	appURLs map[string]string
}

// ownVoterRetry is the retry delay after this server has failed to start or stop its etcd member to
// match its catalog record.
const ownVoterRetry = 500 * time.Millisecond

// Run performs this server's membership tasks until ctx is done. It keeps the server's catalog
// record up to date, and starts or stops the local etcd members as the catalog specifies. It also
// keeps the etcd client's endpoints set to the current voters.
//
// Run returns ErrRemoved when the server is no longer part of the cluster. A removed voter keeps
// running until the leader has replaced it, because quorum might otherwise be lost.
func (m *Manager) Run(ctx context.Context, view *catalog.View) error {
	p, err := m.Session()
	if err != nil {
		return err
	}
	follow := loop.ErrorLog{Log: m.Log, Message: "failed to reconcile local etcd member; retrying"}
	trust := loop.ErrorLog{Log: m.Log, Message: "failed to update trusted CAs; retrying"}
	moved := loop.ErrorLog{Log: m.Log, Message: "failed to update server record; retrying"}
	keep := loop.ErrorLog{Log: m.Log, Message: "failed to save voter endpoints"}
	m.Access.View.Store(view)
	feed, serversChanged := view.Feed(), false // serversChanged means that a server's address may have changed.
	defer feed.Close()
	for ctx.Err() == nil {
		changed := view.Changed()
		retry := false
		if st, changes := feed.Take(); st == nil && chans.IsClosed(p.Credentials.Removed.Done) {
			return p.CheckMembership(nil)
		} else if st != nil {
			serversChanged = serversChanged || changes.Any(catalog.KindServer)
			own := st.Servers.Get(p.Identity.ServerID)
			if chans.IsClosed(p.Credentials.Removed.Done) { // A removed server's view receives no more updates.
				own = nil
			}
			removed := p.CheckMembership(own)
			if removed != nil && !m.stillMember(ctx, p) {
				return removed
			}
			if removed != nil {
				_ = backoff.Sleep(ctx, ownVoterRetry)
				continue
			}
			p.Credentials.Demoted.Store(record.Confined(own))
			if trust.Report(ctx, m.followCAs(ctx, p, st)) {
				retry = true
			}
			if moved.Report(ctx, m.updateRecord(ctx, p, st.Servers.Get(p.Identity.ServerID))) {
				retry = true
			}
			if follow.Report(ctx, errors.Join(m.FollowCatalog(ctx, p, st), m.followAppEtcd(ctx, p, st))) {
				retry = true
			}
			serversChanged = serversChanged && keep.Report(ctx, m.followVoters(p, st))
		}
		if retry {
			_ = backoff.Sleep(ctx, ownVoterRetry)
			continue
		}
		select {
		case <-changed:
		case <-p.Credentials.Removed.Done:
		case <-m.Catalog.Failed():
			_ = backoff.Sleep(ctx, ownVoterRetry)
		case <-m.Apps.Failed():
			_ = backoff.Sleep(ctx, ownVoterRetry)
		case <-ctx.Done():
		}
	}
	return nil
}

// UpdateRecord writes this server's address, certificate expiry and trusted CAs to its catalog
// record, if they have changed. All other servers rely on that record.
//
// UpdateRecord compares against the record in etcd, not against a cached view. Run may have
// overwritten the record with old values while a stale view still shows the correct ones. A
// comparison with that view would skip the write, and nothing would correct the record later.
func (m *Manager) UpdateRecord(ctx context.Context, p *etcd.Session) error {
	return m.updateRecord(ctx, p, nil)
}

// updateRecord implements UpdateRecord. The "cached" argument is this server's record from the
// view, or nil. If that record is up to date, updateRecord makes no request.
func (m *Manager) updateRecord(ctx context.Context, p *etcd.Session, cached *argonv1.Server) error {
	now := p.Credentials.Bundle()
	is := &argonv1.Server{
		Address: p.Identity.Address, CertificateExpires: timestamppb.New(now.Identity.Expires),
		TrustedCas: m.trustedCAs(p), IssuingCa: pki.CAIDs([]*x509.Certificate{now.Signer})[0],
	}
	holds := func(s *argonv1.Server) bool {
		return s.GetAddress() == is.GetAddress() && proto.Equal(s.GetCertificateExpires(), is.GetCertificateExpires()) &&
			slices.Equal(s.GetTrustedCas(), is.GetTrustedCas()) && s.GetIssuingCa() == is.GetIssuingCa()
	}
	if holds(cached) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	was := ""
	s, err := p.Store.Servers.Update(ctx, p.Identity.ServerID, func(s *argonv1.Server) error {
		if was = s.GetAddress(); holds(s) {
			return catalog.ErrUnchanged
		}
		s.CertificateExpires, s.TrustedCas, s.IssuingCa = is.GetCertificateExpires(), is.GetTrustedCas(), is.GetIssuingCa()
		if was != p.Identity.Address {
			s.Address = p.Identity.Address
			s.AddressChanges++
		}
		return nil
	})
	if err != nil {
		return err
	}
	if was == p.Identity.Address {
		return nil
	}
	m.Log.Info("published new server address", "was", was, "address", p.Identity.Address)
	return p.Store.Events.Append(ctx, &argonv1.Event{
		Severity: argonv1.Severity_SEVERITY_INFO, Kind: "server", SubjectId: p.Identity.ServerID, ServerId: p.Identity.ServerID,
		SubjectName: s.GetMeta().GetName(), Reason: "server-moved",
		Message: fmt.Sprintf("address is now %s (was %s)", p.Identity.Address, was),
	})
}

// stillMember reports whether this server is still an etcd member. It returns true if the member
// list is unavailable.
func (m *Manager) stillMember(ctx context.Context, p *etcd.Session) bool {
	id, failed := m.Catalog.ID()
	if id == 0 || failed {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := p.Client.MemberList(ctx)
	return err != nil || slices.ContainsFunc(list.Members, func(one *etcdserverpb.Member) bool { return one.ID == id })
}

// FollowCatalog starts or stops this server's member of the catalog etcd, according to whether the
// server's record lists it as a member.
func (m *Manager) FollowCatalog(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	return m.catalogCluster(p).followRecord(ctx, p, st)
}

// followRecord starts or stops the local etcd member, according to whether the catalog lists this
// server as a member.
func (a *etcdCluster) followRecord(ctx context.Context, p *etcd.Session, st *catalog.State) error {
	running, failed := a.local.ID()
	recorded := running == a.memberID(st.Servers.Get(p.Identity.ServerID))
	if recorded && !failed {
		return nil
	}
	// etcd's member list is authoritative, because the view may be stale.
	listCtx, cancel := context.WithTimeout(ctx, etcd.MemberTimeout)
	defer cancel()
	list, err := a.client.MemberList(listCtx)
	if errors.Is(err, etcd.ErrConfined) { // A voter returns this error only to a server that is not a member.
		return a.local.Remove()
	}
	if err != nil && recorded && running != 0 {
		// The local etcd member has failed, and the member list is unavailable. Restart the member
		// anyway, because its failure might be the reason why there is no quorum.
		a.local.Stop()
		return a.local.Start(context.WithoutCancel(ctx), a.config)
	}
	if err != nil {
		return fmt.Errorf("list etcd members: %w", err)
	}
	members := a.membersOf(list.Members, &st.Servers, nil)
	mine := slices.IndexFunc(members, func(m member) bool { return m.server == p.Identity.ServerID })
	switch {
	case mine >= 0 && members[mine].id == running && !failed:
		return nil
	case mine >= 0 && members[mine].id == running:
		// Keep the member's data for the restart, no matter how often the restart fails. Without
		// its data, the member would forget its Raft votes and the entries that it has
		// acknowledged.
		a.local.Stop()
	default:
		if err := a.local.Remove(); err != nil {
			return err
		}
	}
	if mine < 0 {
		return nil
	}
	return a.join(ctx, p, list.Members, members[mine].id)
}

// join starts the local etcd member after the leader has added it to the etcd cluster. It takes the
// list of peers from etcd and not from the catalog, because the catalog can be missing a peer. A
// server that was removed from the catalog stays an etcd member until this server has replaced it
// as a voter.
func (a *etcdCluster) join(ctx context.Context, p *etcd.Session, members []*etcdserverpb.Member, own uint64) error {
	var peers []string
	for _, one := range members {
		name := fmt.Sprintf("%x", one.ID) // The names of the other members do not matter.
		if one.ID == own {
			name = p.Identity.ServerID
		}
		for _, url := range one.PeerURLs {
			peers = append(peers, name+"="+url)
		}
	}
	c := a.config
	c.Peers, c.Joining = strings.Join(peers, ","), true
	// etcd keeps using the context after Start returns, so it must not be canceled.
	return a.local.Start(context.WithoutCancel(ctx), c)
}

// followVoters sets the etcd client's endpoints to the current voters. It also saves their
// addresses in server.json for the next start.
func (m *Manager) followVoters(p *etcd.Session, st *catalog.State) error {
	var voters []string
	for _, s := range st.Voters() {
		voters = append(voters, identity.URL(s.GetAddress(), int(s.GetEtcdPort())))
	}
	if len(voters) > 0 && !slices.Equal(voters, p.Client.Endpoints()) {
		p.Client.SetEndpoints(voters...)
	}
	enough := st.Voters()
	for s := range st.Servers.Values() {
		if len(enough) == len(voters)+identity.MaxRemembered {
			break
		}
		if s.GetVoterRole() != argonv1.VoterRole_VOTER_ROLE_VOTER {
			enough = append(enough, s)
		}
	}
	own := st.Servers.Get(p.Identity.ServerID)
	if err := m.SaveDataAddress(own.GetDataAddress()); err != nil {
		return err
	}
	return m.SaveEndpoints(identity.SelectEndpoints(enough))
}
