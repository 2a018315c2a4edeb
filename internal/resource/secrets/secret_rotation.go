package secrets

import (
	"cmp"
	"context"
	"errors"
	"io"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
)

// RotateSecretKey starts a rotation of the secret encryption key, which the leader carries out, and
// streams its progress.
func (s Service) RotateSecretKey(
	ctx context.Context, req *argonv1.RotateSecretKeyRequest, stream resource.Sender[argonv1.RotateSecretKeyResponse],
) error {
	from, err := beginRotation(ctx, s.Env, req.GetFrom())
	if err != nil {
		return err
	}
	err = resource.Watch(ctx, s.Env, func(st *catalog.State) (*argonv1.RotateSecretKeyResponse, error) {
		r := secret.RotationOf(st.Cluster, st.Servers.Values(), st.Secrets.Values())
		now := &argonv1.RotateSecretKeyResponse{SecretsLeft: uint32(len(r.Old)), Done: r.Step == secret.Idle, From: from}
		for _, s := range r.Pending {
			now.WaitsFor = append(now.WaitsFor, s.GetMeta().GetName())
		}
		return now, nil
	}, func(now *argonv1.RotateSecretKeyResponse) error {
		if err := stream.Send(now); err != nil || !now.GetDone() {
			return err
		}
		return io.EOF
	})
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// beginRotation generates the next secret encryption key, unless a rotation is already in progress.
// It returns the ID of the key that is being replaced. If the caller passes a key ID, a rotation
// starts only if that key is the one to be replaced.
//
// An unfinished rotation can lose its new key, if the only server that had the key is lost.
// beginRotation then abandons the lost key and generates another.
func beginRotation(ctx context.Context, env *resource.Env, was string) (from string, err error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return "", err
	}
	next, lost := st.Cluster.GetNextSecretKeyId(), ""
	from = cmp.Or(st.Cluster.GetFormerSecretKeyId(), st.Cluster.GetSecretKeyId())
	switch {
	case from == "":
		return "", resource.Errorf(resource.ReasonUnavailable, "the cluster has no secret encryption key yet: try again")
	case was != "" && was != from, st.Cluster.GetFormerSecretKeyId() != "":
		return from, nil
	case next != "":
		if _, err := env.Secrets.Get(ctx, next); !errors.Is(err, secret.ErrNoKey) {
			return from, err
		}
		lost = next
	}
	made, err := env.Secrets.Generate()
	if err != nil {
		return "", err
	}
	c, err := env.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.Begin(c, made, lost) })
	if err != nil { // The rotation may have started anyway.
		return "", resource.QuorumError(ctx, err)
	}
	if c.GetNextSecretKeyId() != made {
		return from, env.Secrets.Delete(made)
	}
	env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", "", c.GetName(), "secret-key-changed",
		"secret encryption key rotation started")
	return from, nil
}
