package backend

import (
	"context"
	"errors"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// WithRemedies adds remedies, which are suggested actions for the caller, to an error. It handles
// the errors of packages that package resource does not import. It returns any other error, or nil,
// unchanged.
func WithRemedies(err error) error {
	var conflict *admission.RecordError
	switch {
	case errors.As(err, &conflict):
		return resource.WithRemedies(err, resource.Remedy(resource.ActionRemove, "server", conflict.Server))
	case errors.Is(err, admission.ErrToken):
		return resource.WithRemedies(err, resource.Remedy(resource.ActionCreate, "token", ""))
	case errors.Is(err, admission.ErrLabels):
		return resource.WithRemedies(err, resource.RemedyWith(resource.ActionUpdate, "server", "", "labels"))
	case errors.Is(err, admission.ErrNotFormerMember):
		return resource.WithRemedies(err, resource.Remedy(resource.ActionJoin, "cluster", ""))
	case errors.Is(err, identity.ErrUnconfigured):
		return resource.WithRemedies(err, resource.Remedy(resource.ActionCreate, "cluster", ""),
			resource.Remedy(resource.ActionJoin, "cluster", ""))
	case errors.Is(err, mirror.ErrReplicasLost), errors.Is(err, mirror.ErrCatalogBehind):
		return resource.WithRemedies(err, resource.Remedy(resource.ActionPromote, "volume", ""))
	}
	return err
}

// Members implements resource.Members.
type Members struct{ cluster.Admin }

// Admit admits a joining server. If the server is refused, Admit adds suggested corrective actions
// to the error.
func (m Members) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	res, err := m.Admin.Admit(ctx, req)
	return res, WithRemedies(err)
}
