// Package diskkeys keeps the keys of encrypted disks, as internal secrets, and hands each one only to the server
// that owns the disk (docs/decisions/0121). Running cryptsetup belongs in host/luks.
package diskkeys

import (
	"context"
	"time"

	"github.com/google/uuid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/host/luks"
	"github.com/argon-cluster/argon/internal/resource"
)

const (
	// ownerLabel has the ID of the disk's server. A server's own list of disks proves nothing, because it writes that list.
	ownerLabel = "server"
	// callTimeout bounds a call to one voter.
	callTimeout = 10 * time.Second
)

// secretOf returns a copy of a volume's secret, or a new record.
func secretOf(st *catalog.State, v luks.Volume) *catalogv1.Secret {
	return resource.OwnSecret(st.In(record.InternalProject), "disk-"+string(v))
}

// Owner returns the ID of the server that may fetch a volume's key, or "" if the cluster has no key.
func Owner(st *catalog.State, v luks.Volume) string {
	return secretOf(st, v).GetMeta().GetLabels()[ownerLabel]
}

// Put stores a volume's key for a server.
func Put(ctx context.Context, env *resource.Env, st *catalog.State, txn *catalog.Txn, serverID string, v luks.Volume, key luks.Key) error {
	if err := resource.CheckEncryptionSupported(st); err != nil {
		return err
	}
	if uuid.Validate(string(v)) != nil {
		return resource.Invalidf("invalid LUKS UUID %.40q", v)
	}
	s := secretOf(st, v)
	s.Meta.Labels = map[string]string{ownerLabel: serverID}
	return resource.PutOwnSecret(ctx, env.Secrets, st, txn, s, []byte(key), env.Now())
}

// Get returns the key of a volume that belongs to the given server.
func Get(ctx context.Context, env *resource.Env, st *catalog.State, serverID string, v luks.Volume) (luks.Key, error) {
	if serverID == "" || Owner(st, v) != serverID {
		return "", resource.Errorf(resource.ReasonNotFound, "%w", luks.ErrNoKey)
	}
	s := secretOf(st, v)
	key, err := env.Secrets.Open(ctx, s, secret.Latest(s))
	return luks.Key(key), err
}

// Service implements the calls between servers.
type Service struct{ Env *resource.Env }

// callingServer returns the ID of the server that makes a call on its own behalf, or "".
func callingServer(ctx context.Context) string {
	if c := resource.CallerFrom(ctx); c.Kind == resource.Server && c.By == nil {
		return c.ID
	}
	return ""
}

// FetchDiskKey implements peerv1connect.PeerServiceHandler.
func (s Service) FetchDiskKey(ctx context.Context, req *peerv1.FetchDiskKeyRequest) (*peerv1.FetchDiskKeyResponse, error) {
	key, err := s.fetch(ctx, callingServer(ctx), luks.Volume(req.GetKeyId()))
	return &peerv1.FetchDiskKeyResponse{Key: string(key)}, err
}

func (s Service) fetch(ctx context.Context, serverID string, v luks.Volume) (luks.Key, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return "", err
	}
	return Get(ctx, s.Env, st, serverID, v)
}

// DestroyDiskKey implements peerv1connect.PeerServiceHandler.
func (s Service) DestroyDiskKey(ctx context.Context, req *peerv1.DestroyDiskKeyRequest) (*peerv1.DestroyDiskKeyResponse, error) {
	return &peerv1.DestroyDiskKeyResponse{}, s.destroy(ctx, callingServer(ctx), luks.Volume(req.GetKeyId()))
}

func (s Service) destroy(ctx context.Context, serverID string, v luks.Volume) error {
	st, err := s.Env.CurrentState(ctx)
	if err != nil || serverID == "" || Owner(st, v) != serverID {
		return err
	}
	return s.Env.Store.Secrets.Delete(ctx, secretOf(st, v))
}

// RekeyDisk implements peerv1connect.PeerServiceHandler.
func (Service) RekeyDisk(ctx context.Context, req *peerv1.RekeyDiskRequest) (*peerv1.RekeyDiskResponse, error) {
	device, err := luks.Volume(req.GetKeyId()).Find(ctx)
	if err == nil {
		err = luks.Rekey(context.WithoutCancel(ctx), device, luks.Key(req.GetKey()))
	}
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnsuitable, "%w", err)
	}
	return &peerv1.RekeyDiskResponse{}, nil
}

// Client implements luks.KeyStore for this server's disks.
type Client struct{ Env *resource.Env }

// Key implements luks.KeyStore.
func (c Client) Key(ctx context.Context, v luks.Volume) (key luks.Key, err error) {
	if c.hasWholeCatalog() {
		return Service(c).fetch(ctx, c.Env.ServerID, v)
	}
	err = c.callVoter(ctx, func(ctx context.Context, voter peer.Server) error {
		res, err := voter.FetchDiskKey(ctx, &peerv1.FetchDiskKeyRequest{KeyId: string(v)})
		key = luks.Key(res.GetKey())
		return err
	})
	if resource.DetailOf(err).GetReason() == resource.ReasonNotFound {
		err = luks.ErrNoKey
	}
	return key, err
}

// Destroy implements luks.KeyStore.
func (c Client) Destroy(ctx context.Context, v luks.Volume) error {
	if c.hasWholeCatalog() {
		return Service(c).destroy(ctx, c.Env.ServerID, v)
	}
	return c.callVoter(ctx, func(ctx context.Context, voter peer.Server) error {
		_, err := voter.DestroyDiskKey(ctx, &peerv1.DestroyDiskKeyRequest{KeyId: string(v)})
		return err
	})
}

func (c Client) hasWholeCatalog() bool {
	st := c.Env.View.State()
	return st.ScopeServerID == "" && !record.Confined(st.Servers.Get(c.Env.ServerID))
}

// callVoter tries the live voters in turn.
func (c Client) callVoter(ctx context.Context, call func(context.Context, peer.Server) error) error {
	return peer.TryVoters(c.Env.View.State(), func(voter *argonv1.Server) error {
		client, err := c.Env.Peers.Peer(voter.GetMeta().GetId())
		if err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		return call(ctx, client)
	})
}
