package sim

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Kill cuts the power of the given servers simultaneously.
func (w *World) Kill(ids ...string) { w.down(ids, true) }

// Cut isolates the given servers from the network. Their guests keep running until their leases
// expire, and then freeze.
func (w *World) Cut(ids ...string) { w.down(ids, false) }

func (w *World) down(ids []string, dead bool) {
	w.process.send(voterCommand{Down: ids})
	var all sync.WaitGroup
	for _, id := range ids {
		s := w.servers[id]
		s.up.Store(false)
		s.stop()
		all.Go(func() {
			s.loops.Wait()
			if dead {
				s.until.Store(0)
				s.actor.endGuests()
			}
		})
	}
	all.Wait()
	w.notifyPeers(ids)
}

// Restore restarts servers that Kill or Cut has stopped.
func (w *World) Restore(ids ...string) {
	w.process.send(voterCommand{Up: ids})
	w.startServers(ids)
	w.notifyPeers(ids)
}

// Lease returns the TTL of a server's lease.
func (w *World) Lease() time.Duration { return record.Lease(w.opts.Settings) }

// Flap repeatedly isolates n of the given servers, and reconnects them before or after their leases
// expire.
func (w *World) Flap(ctx context.Context, among []string, n, rounds int) error {
	for range rounds {
		if err := w.CutSome(ctx, among, n, mathrand.N(3*w.Lease()/2)); err != nil {
			return err
		}
	}
	return nil
}

// CutSome isolates n randomly chosen servers for the duration d.
func (w *World) CutSome(ctx context.Context, among []string, n int, d time.Duration) error {
	var ids []string
	for _, i := range mathrand.Perm(len(among))[:n] {
		ids = append(ids, among[i])
	}
	w.Cut(ids...)
	defer w.Restore(ids...)
	return backoff.Sleep(ctx, d)
}

// Restart restarts the daemons of the given servers, as an upgrade does, while their guests keep
// running. It returns when the servers hold their leases.
func (w *World) Restart(ctx context.Context, ids ...string) error {
	was := map[string]int64{}
	for _, id := range ids {
		was[id] = w.anyVoter().view.State().Leases.Get(id).GetRevision()
		w.servers[id].stop()
	}
	for _, id := range ids {
		w.servers[id].loops.Wait()
	}
	w.startServers(ids)
	for _, id := range ids {
		for w.firstVoter().view.State().Leases.Get(id).GetRevision() == was[id] {
			if err := backoff.Sleep(ctx, checkInterval); err != nil {
				return fmt.Errorf("wait for lease of restarted server: %w", err)
			}
		}
	}
	return w.allLive(ctx, ids)
}

// Invite returns an address and a token with which the given number of servers can join.
func (w *World) Invite(ctx context.Context, servers int) (address, token string, err error) {
	member := w.firstVoter().member
	address, _ = member.Address()
	token, _, err = member.Admission.CreateToken(ctx, uint32(servers), time.Hour)
	return address, token, err
}

// Join admits n new servers concurrently, and waits until they hold their leases.
func (w *World) Join(ctx context.Context, n int) error {
	_, token, err := w.Invite(ctx, n)
	if err != nil {
		return err
	}
	admitted := make([]*argonv1.Server, n)
	var g errgroup.Group
	for i := range admitted {
		g.Go(func() (err error) {
			admitted[i], err = w.admit(ctx, token, len(w.servers)+i)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	var ids []string
	for _, r := range admitted {
		id, st := r.GetMeta().GetId(), catalog.NewState()
		st.Servers.Put(id, r)
		if _, err := w.add(id, st, false); err != nil {
			return err
		}
		ids = append(ids, id)
	}
	w.Restore(ids...)
	return w.allLive(ctx, ids)
}

// admit admits the nth server and returns its record.
func (w *World) admit(ctx context.Context, token string, n int) (*argonv1.Server, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	request, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return nil, err
	}
	candidate := syntheticServer(&argonv1.Meta{Name: ID("s", n)}, n, w.opts.Servers)
	record.SetRole(candidate, record.RoleVote, !w.opts.Confined)
	res, err := w.firstVoter().member.Admission.Admit(ctx, &argonv1.AdmitRequest{
		Token: token, CertificateRequest: request, Server: candidate,
	})
	return res.GetServer(), err
}

// MakeRelay makes the given server a relay in place of an existing one. It returns false, and
// changes nothing, if the cluster has no relays.
func (w *World) MakeRelay(ctx context.Context, serverID string) (is bool, err error) {
	_, err = w.store().ChangeCluster(ctx, func(c *argonv1.Cluster) {
		if is = len(c.RelayIds) > 0; is {
			c.RelayIds[0] = serverID
		}
	})
	return is, err
}

// notifyPeers makes the peers of the given servers recheck their reachability, as broken
// connections would.
func (w *World) notifyPeers(ids []string) {
	w.watch.invalidate(ids)
	st := w.firstVoter().view.State()
	for _, id := range ids {
		for v := range st.VolumesOn(id) {
			for _, peer := range append(record.ReplicaServers(v), v.GetAttachment().GetServerId()) {
				if s := w.server(peer); s != nil {
					s.wake()
				}
			}
		}
	}
}

// leaderTerm records the current leader, when it was elected, and when its controller first planned
// changes to the cluster.
type leaderTerm struct {
	mu      sync.Mutex
	leader  *voter
	elected time.Time
	planned time.Time // planned is zero until the first plan.
}

func (w *World) recordLeader(v *voter) {
	w.term.mu.Lock()
	defer w.term.mu.Unlock()
	w.term.leader, w.term.elected, w.term.planned = v, time.Now(), time.Time{}
}

func (w *World) planned(time.Duration) {
	w.term.mu.Lock()
	defer w.term.mu.Unlock()
	if w.term.planned.IsZero() {
		w.term.planned = time.Now()
	}
}

// FirstPlan returns the time from the leader's election until its controller first planned changes
// to the cluster.
func (w *World) FirstPlan() time.Duration {
	w.term.mu.Lock()
	defer w.term.mu.Unlock()
	return w.term.planned.Sub(w.term.elected)
}

// Takeover holds the timings of a change of leader. Elected is the time from the loss of the old
// leader to the election of the new one. Planned is the time from that election until the new
// leader's controller first planned changes.
type Takeover struct{ Elected, Planned time.Duration }

// KillLeader cuts the power of the leader, including its etcd member. It returns when the leader's
// lease has expired. The resulting election may make other servers lose their leases. Those leases
// have also expired by the time KillLeader returns.
func (w *World) KillLeader(ctx context.Context) (Takeover, error) {
	old, began := w.leader(), time.Now()
	if err := w.killVoter(ctx, old); err != nil {
		return Takeover{}, err
	}
	for {
		w.term.mu.Lock()
		leader, elected, planned := w.term.leader, w.term.elected, w.term.planned
		w.term.mu.Unlock()
		if leader != old && !planned.IsZero() {
			return Takeover{elected.Sub(began), planned.Sub(elected)}, nil
		}
		if err := backoff.Sleep(ctx, checkInterval); err != nil {
			return Takeover{}, fmt.Errorf("wait for new leader: %w", err)
		}
	}
}

// KillVoter is like KillLeader for a voter that is not the leader.
func (w *World) KillVoter(ctx context.Context) error {
	leader := w.leader()
	others := slices.DeleteFunc(slices.Clone(w.voters), func(v *voter) bool { return v == leader })
	if len(others) == 0 {
		return errNoQuorum
	}
	return w.killVoter(ctx, others[0])
}

func (w *World) leader() *voter {
	w.term.mu.Lock()
	defer w.term.mu.Unlock()
	return w.term.leader
}

var errNoQuorum = errors.New("the remaining voters would not have quorum")

func (w *World) killVoter(ctx context.Context, lost *voter) error {
	if len(w.voters)-1 <= w.opts.Voters/2 {
		return errNoQuorum
	}
	w.mu.Lock()
	w.voters = slices.DeleteFunc(w.voters, func(v *voter) bool { return v == lost })
	w.mu.Unlock()
	lost.crash()
	for w.firstVoter().view.State().Leases.Has(lost.member.ID()) {
		if err := backoff.Sleep(ctx, checkInterval); err != nil {
			return fmt.Errorf("wait for lease of killed voter to expire: %w", err)
		}
	}
	return nil
}
