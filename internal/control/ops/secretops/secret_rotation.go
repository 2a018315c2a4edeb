package secretops

import (
	"cmp"
	"context"
	"errors"
	"io"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// RotateSecretKey has the leader change the key that secrets are sealed with, and tells how that goes.
func (s Secrets) RotateSecretKey(ctx context.Context, req *argonv1.RotateSecretKeyRequest, stream ops.Sender[argonv1.RotateSecretKeyResponse]) error {
	from, err := beginRotation(ctx, s.Parts, req.GetFrom())
	if err != nil {
		return err
	}
	err = ops.Watch(ctx, s.Parts, func(st *catalog.State) (*argonv1.RotateSecretKeyResponse, error) {
		r := secret.RotationOf(st.Cluster, st.Servers.Values(), st.Secrets.Values())
		now := &argonv1.RotateSecretKeyResponse{SecretsLeft: uint32(len(r.Old)), Done: r.Step == secret.Rest, From: from}
		for _, s := range r.Lack {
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

// beginRotation makes the next key, if no other one is about to take the place of the old one. One
// that went with the only server that had it is given up. It returns which key is replaced; was is
// that which the caller knows of.
func beginRotation(ctx context.Context, p *ops.Parts, was string) (from string, err error) {
	st, err := p.CurrentState(ctx)
	if err != nil {
		return "", err
	}
	next, lost := st.Cluster.GetNextSecretKeyId(), ""
	from = cmp.Or(st.Cluster.GetFormerSecretKeyId(), st.Cluster.GetSecretKeyId())
	switch {
	case from == "":
		return "", ops.Errorf(ops.ReasonUnavailable, "the cluster has no key of secrets yet: try again")
	case was != "" && was != from, st.Cluster.GetFormerSecretKeyId() != "":
		return from, nil
	case next != "":
		if _, err := p.Secrets.Get(ctx, next); !errors.Is(err, secret.ErrNoKey) {
			return from, err
		}
		lost = next
	}
	made, err := p.Secrets.Make()
	if err != nil {
		return "", err
	}
	c, err := p.Store.ChangeCluster(ctx, func(c *argonv1.Cluster) { secret.Begin(c, made, lost) })
	if err != nil { // it may have begun all the same
		return "", ops.QuorumError(ctx, err)
	}
	if c.GetNextSecretKeyId() != made {
		return from, p.Secrets.Forget(made)
	}
	p.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, "cluster", "", c.GetName(), "secret-key-changed", "another key takes the place of the one that secrets are sealed with")
	return from, nil
}
