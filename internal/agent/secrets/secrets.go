package secrets

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// This file distributes the secret encryption keys to the servers that are eligible to vote, and
// gives workloads their secrets. Other servers are called confined: they hold no key, and ask a
// voter for each secret value (docs/decisions/0067).

const (
	// fetchTimeout bounds a request to another server for a key or secret.
	fetchTimeout = 5 * time.Second
	// maxKeySources limits how many servers are asked for a key. Any of them should have it.
	maxKeySources = 10
)

var keyPauses = backoff.Exponential{Initial: time.Second, Max: time.Minute}

// Manager owns a server's secret encryption keys.
type Manager struct {
	serverID string
	store    *catalog.Store
	view     *catalog.View
	peers    *peer.Clients
	keys     *secret.Keys
	log      *slog.Logger
}

// New returns a Manager that stores its keys in dir.
func New(serverID, dir string, store *catalog.Store, view *catalog.View, peers *peer.Clients, log *slog.Logger) *Manager {
	m := &Manager{serverID: serverID, store: store, view: view, peers: peers, log: log}
	m.keys = &secret.Keys{Dir: dir, Fetch: m.fetchSecretKey}
	return m
}

// Keys returns the key store. It fetches a missing key from other servers.
func (m *Manager) Keys() *secret.Keys { return m.keys }

// keyGoal holds the catalog state that determines which secret encryption keys a server should
// have.
type keyGoal struct {
	cluster  *argonv1.Cluster
	confined bool
	// onVoter is set on a confined server once a voter has the newest key. The confined server
	// waits for that before it deletes its own keys, so that it never deletes the last copy of a
	// key.
	onVoter bool
}

func keyGoalOf(st *catalog.State, serverID string) keyGoal {
	goal := keyGoal{cluster: st.Cluster, confined: record.Confined(st.Servers.Get(serverID))}
	goal.onVoter = goal.confined && slices.ContainsFunc(st.Voters(), func(s *argonv1.Server) bool {
		return s.GetSecretKeyId() == secret.Newest(st.Cluster)
	})
	return goal
}

// Run keeps this server's encryption keys in line with the cluster's record, and deletes
// them if the server is confined. The first server of a cluster generates the first key.
func (m *Manager) Run(ctx context.Context) error {
	var followed keyGoal
	for failures := 0; ; {
		changed := m.view.Changed()
		goal := keyGoalOf(m.view.State(), m.serverID)
		if c := goal.cluster; c.GetSecretKeyId() == "" || goal != followed {
			if err := m.syncSecretKeys(ctx, goal); err != nil {
				if failures++; failures == 1 {
					m.log.Warn("cannot update the secret encryption keys; retrying",
						"key", c.GetSecretKeyId(), "next", c.GetNextSecretKeyId(), "err", err)
				}
				if err := keyPauses.Wait(ctx, failures); err != nil {
					return err
				}
				continue
			}
			followed, failures = goal, 0
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// syncSecretKeys fetches and deletes secret encryption keys until this server has the keys that the
// catalog requires. It then records the newest key that this server has.
func (m *Manager) syncSecretKeys(ctx context.Context, goal keyGoal) error {
	c := goal.cluster
	switch {
	case goal.onVoter:
		return m.keys.DeleteAll()
	case goal.confined:
		return nil
	case c.GetSecretKeyId() == "":
		return m.createFirstKey(ctx)
	}
	needed, forgotten := secret.Needed(c)
	var err error
	for _, id := range needed {
		_, failed := m.keys.Get(ctx, id)
		err = errors.Join(err, failed)
	}
	for _, id := range forgotten {
		err = errors.Join(err, m.keys.Delete(id))
	}
	newest := secret.Newest(c)
	if err != nil || m.view.State().Servers.Get(m.serverID).GetSecretKeyId() == newest {
		return err
	}
	_, err = m.store.Servers.Update(ctx, m.serverID, func(s *argonv1.Server) error {
		if s.GetSecretKeyId() == newest {
			return catalog.ErrUnchanged
		}
		s.SecretKeyId = newest
		return nil
	})
	return err
}

// createFirstKey generates the cluster's first key, unless another server has already done so.
func (m *Manager) createFirstKey(ctx context.Context) error {
	made, err := m.keys.Generate()
	if err != nil {
		return err
	}
	c, err := m.store.ChangeCluster(ctx, func(c *argonv1.Cluster) { c.SecretKeyId = cmp.Or(c.GetSecretKeyId(), made) })
	if err != nil { // keep the key, because the change may have been committed
		return err
	}
	if c.GetSecretKeyId() != made {
		return m.keys.Delete(made)
	}
	return nil
}

// fetchSecretKey requests a key from the live servers that may have it, voters first.
func (m *Manager) fetchSecretKey(ctx context.Context, id string) ([]byte, error) {
	st := m.view.State()
	var alive []*argonv1.Server
	for serverID, s := range st.Servers.All() {
		if st.Leases.Has(serverID) && !record.Confined(s) {
			alive = append(alive, s)
		}
	}
	rank := func(s *argonv1.Server) int {
		if s.GetVoterRole() == argonv1.VoterRole_VOTER_ROLE_VOTER {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(alive, func(a, b *argonv1.Server) int { return cmp.Compare(rank(a), rank(b)) })
	why := secret.ErrNoKey
	for _, s := range alive[:min(len(alive), maxKeySources)] {
		key, err := m.fetchKeyFrom(ctx, s, id)
		if err == nil {
			return key, nil
		}
		if connect.CodeOf(err) != connect.CodeNotFound {
			why = errors.Join(why, fmt.Errorf("server %s: %w", s.GetMeta().GetName(), err))
		}
	}
	return nil, why
}

func (m *Manager) fetchKeyFrom(ctx context.Context, s *argonv1.Server, id string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	res, err := m.peers.PeerAt(s).FetchSecretKey(ctx, &peerv1.FetchSecretKeyRequest{Id: id})
	if err != nil {
		return nil, err
	}
	return res.GetKey(), nil
}

// Resolved holds the decrypted secrets of a workload.
type Resolved struct {
	Variables []string // NAME=VALUE
	Files     []container.File
}

// Resolve decrypts the secrets that an app instance or container machine uses.
func (m *Manager) Resolve(ctx context.Context, of *catalogv1.Machine) (f Resolved, err error) {
	app := m.view.State().Apps.Get(of.GetInstanceOf().GetAppId()).GetMeta().GetName()
	for _, use := range of.GetSpec().GetContainer().GetSecrets() {
		value, err := m.secretValue(ctx, of, use)
		switch {
		case err != nil:
			return f, err
		case use.GetVariable() == "":
			mode, err := appplan.SecretMode(use)
			if err != nil {
				return f, fmt.Errorf("secret %s: %w", use.GetName(), err)
			}
			f.Files = append(f.Files, container.File{
				Target: use.GetPath(), Data: value, Mode: mode, UID: use.Uid, GID: use.Gid, Writable: use.GetWritable(), App: app,
			})
		case bytes.IndexByte(value, 0) >= 0:
			return f, fmt.Errorf("secret %s contains a NUL byte and cannot be an environment variable: mount it as a file", use.GetName())
		default:
			f.Variables = append(f.Variables, use.GetVariable()+"="+string(value))
		}
	}
	return f, nil
}

// secretValue decrypts a secret that a machine uses. A confined server fetches the value from a
// voter.
func (m *Manager) secretValue(ctx context.Context, of *catalogv1.Machine, use *argonv1.SecretRef) ([]byte, error) {
	st := m.view.State()
	if record.Confined(st.Servers.Get(m.serverID)) {
		return m.fetchSecretValue(ctx, st, &peerv1.FetchSecretValueRequest{
			MachineId: of.GetMeta().GetId(), Name: use.GetName(), Version: use.GetVersion(),
		})
	}
	s := catalog.NamedIn(&st.Secrets, of.GetMeta().GetProject(), use.GetName())
	if s == nil {
		return nil, fmt.Errorf("secret %s does not exist", use.GetName())
	}
	return m.keys.Open(ctx, s, cmp.Or(use.GetVersion(), secret.Latest(s)))
}

// Password returns the password of an external share that an instance mounts, or "" if it has none.
func (m *Manager) Password(ctx context.Context, of *catalogv1.Machine, externalShare string) (string, error) {
	st := m.view.State()
	if st.ScopeServerID != "" { // A partial view has no internal secrets.
		req := &peerv1.FetchSecretValueRequest{MachineId: of.GetMeta().GetId(), ExternalShare: externalShare}
		value, err := m.fetchSecretValue(ctx, st, req)
		return string(value), err
	}
	value, err := secrets.OpenInternal(ctx, m.keys, st, sharerecord.PasswordSecret(sharerecord.External(st, externalShare)))
	return string(value), err
}

// fetchSecretValue asks each live voter in turn, starting with the voter from which this server
// receives its catalog updates.
func (m *Manager) fetchSecretValue(ctx context.Context, st *catalog.State, req *peerv1.FetchSecretValueRequest) ([]byte, error) {
	err := errors.New("no voter is alive")
	for _, voter := range peer.VotersFor(st, m.view.SourceID()) {
		bounded, cancel := context.WithTimeout(ctx, fetchTimeout)
		res, failed := m.peers.PeerAt(voter).FetchSecretValue(bounded, req)
		cancel()
		if failed == nil {
			return res.GetValue(), nil
		}
		err = fmt.Errorf("server %s: %w", voter.GetMeta().GetName(), failed)
	}
	return nil, fmt.Errorf("fetch secret %s from a voter: %w", cmp.Or(req.GetName(), req.GetExternalShare()), err)
}
