package stores

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/ceph/probe"
)

const probeTimeout = time.Minute

// These patterns keep request fields from being read as options, on a command line or in ceph.conf.
var (
	namePattern     = regexp.MustCompile(`^\w[\w.-]{0,127}$`)
	monitorsPattern = regexp.MustCompile(`^[\w:\[][\w.:,/\[\] -]{0,999}$`)
	keyPattern      = regexp.MustCompile(`^[A-Za-z0-9+/]{38,200}={0,2}$`)
)

func externalReplicasError(name string) error {
	return resource.Invalidf("%s is an external Ceph cluster: set the number of replicas on its pools", subject(name))
}

func checkConnection(c *argonv1.CephConnection, key string) error {
	switch {
	case !monitorsPattern.MatchString(c.GetMonitors()):
		return fmt.Errorf("invalid monitors %.200q (want a comma-separated list of addresses)", c.GetMonitors())
	case !namePattern.MatchString(c.GetUser()):
		return fmt.Errorf("invalid user %.200q", c.GetUser())
	case !namePattern.MatchString(c.GetPool()):
		return fmt.Errorf("invalid pool %.200q", c.GetPool())
	case c.GetFileSystem() != "" && !namePattern.MatchString(c.GetFileSystem()):
		return fmt.Errorf("invalid file system %.200q", c.GetFileSystem())
	case !keyPattern.MatchString(key):
		return errors.New("invalid key (want a CephX key in base64, without a line break)")
	}
	return nil
}

// testConnection tests access to an external cluster from this server. If key is empty, it uses the stored key.
func (s Service) testConnection(ctx context.Context, name string, c *argonv1.CephConnection, key string) (found probe.Cluster, err error) {
	st := s.Env.View.State()
	if key == "" {
		stored, ok := resource.ByName(&st.Secrets, c.GetKeySecret())
		if !ok {
			return found, resource.NotFound(catalog.KindSecret, c.GetKeySecret())
		}
		value, err := s.Env.Secrets.Open(ctx, stored, secret.Latest(stored))
		if err != nil {
			return found, err
		}
		key = string(value)
	}
	if err := checkConnection(c, key); err != nil {
		return found, resource.Invalidf("%s: %w", subject(name), err)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if found, err = probe.Access(ctx, c, key); err != nil {
		return found, resource.Errorf(resource.ReasonUnsuitable, "%s: test Ceph from server %s: %w",
			subject(name), resource.ServerName(st, s.Env.ServerID), err)
	}
	return found, nil
}

// reconnect replaces a store's monitors or credentials.
func (s Service) reconnect(ctx context.Context, old *argonv1.Store, req *argonv1.SetStoreRequest) (*argonv1.SetStoreResponse, error) {
	c := proto.CloneOf(old.GetCeph())
	c.Monitors, c.User = cmp.Or(req.GetMonitors(), c.GetMonitors()), cmp.Or(req.GetUser(), c.GetUser())
	if _, err := s.testConnection(ctx, req.GetName(), c, req.GetKey()); err != nil {
		return nil, err
	}
	v, err := s.change(ctx, req.GetName(), func(st *catalog.State, txn *catalog.Txn, next *argonv1.Store) error {
		if !proto.Equal(next.GetCeph(), old.GetCeph()) {
			return changedError(req.GetName())
		}
		next.Ceph = c
		if err := resource.CheckRevision(catalog.KindStore, next.GetMeta(), req); err != nil {
			return err
		}
		return s.putKey(ctx, st, txn, c.GetKeySecret(), req.GetKey())
	})
	if err != nil {
		return nil, err
	}
	res := &argonv1.SetStoreResponse{Store: v}
	if req.GetKey() != "" && v.GetVolumes() > 0 {
		res.Warnings = []string{"attached volumes use the old key until they are attached again: keep the old key valid until then"}
	}
	return res, nil
}

// putKey adds the secret with a store's key to a transaction. If key is empty, the secret must exist,
// and keeps its value.
func (s Service) putKey(ctx context.Context, st *catalog.State, txn *catalog.Txn, name, key string) error {
	switch old := catalog.Named(&st.Secrets, name); {
	case key != "":
		return resource.PutOwnSecret(ctx, s.Env.Secrets, st, txn, resource.OwnSecret(st, name), []byte(key), s.Env.Now())
	case old == nil:
		return resource.NotFound(catalog.KindSecret, name)
	default:
		txn.Touch(old)
		return nil
	}
}
