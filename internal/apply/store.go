package apply

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

func (p *State) readStores(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Stores.ListStores, &argonv1.ListStoresRequest{})
	for _, v := range list.GetStores() {
		if s := v.GetStore(); !s.GetRemoving() {
			p.add(catalog.KindStore, s.GetMeta(), &argonv1.CreateStoreRequest{Name: s.GetMeta().GetName(), Spec: v.GetSpec()})
		}
	}
	return err
}

func writeStore(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	as := s.desired.(*argonv1.CreateStoreRequest)
	if as.GetKey() != "" {
		return resource.Invalidf("store %s: a document cannot contain a key: name a secret in spec.external.keySecret", s.Name)
	}
	if len(s.changes) == 0 {
		res, err := mutate(ctx, c, c.Stores.CreateStore, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	res, err := mutate(ctx, c, c.Stores.SetStore, &argonv1.SetStoreRequest{
		Name: s.Name, Replicas: as.GetSpec().GetReplicas(), Monitors: as.GetSpec().GetExternal().GetMonitors(), Revision: s.revision,
	})
	report.Warnings = append(report.Warnings, res.GetWarnings()...)
	return err
}
