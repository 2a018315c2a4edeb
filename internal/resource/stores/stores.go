// Package stores implements the operations on Ceph stores and their disks. It validates requests and
// records the desired state. Packages controller/cephstore and agent/cephnode carry out the changes.
package stores

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
)

// Service implements the operations on stores.
type Service struct {
	Env *resource.Env
}

func subject(name string) resource.Object {
	return resource.Object{Kind: catalog.KindStore, Name: name}
}

// ListStores returns one page of stores.
func (s Service) ListStores(ctx context.Context, req *argonv1.ListStoresRequest) (*argonv1.ListStoresResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	list, next, err := resource.Page(req, resource.ByNames(&st.Stores, req.GetNamePrefix()), func(*argonv1.Store) bool { return true })
	if err != nil {
		return nil, err
	}
	views := resource.MapViews(st, list, View)
	resource.CallerScope(ctx, st).RedactStores(views...)
	return &argonv1.ListStoresResponse{Stores: views, NextPageToken: next}, nil
}

// GetStore returns one store.
func (s Service) GetStore(ctx context.Context, req *argonv1.GetStoreRequest) (*argonv1.GetStoreResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	store, ok := resource.ByName(&st.Stores, req.GetName())
	if !ok {
		return nil, resource.NotFound(catalog.KindStore, req.GetName())
	}
	v := View(st, store)
	resource.CallerScope(ctx, st).RedactStores(v)
	return &argonv1.GetStoreResponse{Store: v}, nil
}

// View returns the API view of a store.
func View(st *catalog.State, s *argonv1.Store) *argonv1.StoreView {
	name, d := s.GetMeta().GetName(), s.GetDeployment()
	v := &argonv1.StoreView{
		Store: s, Spec: &argonv1.StoreSpec{Type: s.GetType(), Replicas: d.GetReplicas()},
		IsDefault: st.Cluster.GetSettings().GetDefaultStore() == name,
		Volumes:   uint32(len(slices.Collect(st.VolumesIn(name)))), Shares: uint32(len(slices.Collect(st.SharesIn(name)))),
	}
	if d == nil {
		v.Spec.External = s.GetCeph()
		return v
	}
	v.FailureDomain, v.ServerNames = cephlayout.Layout(st, s).FailureDomain, map[string]string{}
	for _, m := range d.GetMonitors() {
		v.ServerNames[m.GetServerId()] = resource.ServerName(st, m.GetServerId())
	}
	for _, disk := range d.GetDisks() {
		server := resource.ServerName(st, disk.GetServerId())
		if v.ServerNames[disk.GetServerId()] = server; !disk.GetLeaving() {
			v.Spec.Disks = append(v.Spec.Disks, server+":"+disk.GetPath())
		}
	}
	return v
}

// editable returns a copy of the named store's record, unless the store is being removed.
func editable(st *catalog.State, name string) (*argonv1.Store, error) {
	store, ok := resource.ByName(&st.Stores, name)
	if !ok {
		return nil, resource.NotFound(catalog.KindStore, name)
	}
	if store.GetRemoving() {
		return nil, resource.Errorf(resource.ReasonBeingRemoved, "%s is being removed", subject(name))
	}
	return proto.CloneOf(store), nil
}

// GuardDefault returns an error unless the named store can be the cluster's default store. It makes txn
// conflict with a concurrent removal of that store.
func GuardDefault(st *catalog.State, txn *catalog.Txn, name string) error {
	switch name {
	case "", "mirror":
		return nil
	case "local":
		return resource.Invalidf("the store local cannot be the default, because its volumes cannot fail over")
	}
	store, err := editable(st, name)
	if err != nil {
		return err
	}
	txn.Touch(store)
	return nil
}

// change updates a store's record.
func (s Service) change(
	ctx context.Context, name string, edit func(*catalog.State, *catalog.Txn, *argonv1.Store) error,
) (*argonv1.StoreView, error) {
	var next *argonv1.Store
	st, err := s.Env.UpdateAndRead(ctx, func(st *catalog.State, txn *catalog.Txn) (err error) {
		if next, err = editable(st, name); err != nil {
			return err
		}
		if err := edit(st, txn, next); err != nil {
			return err
		}
		s.Env.SetChangedBy(ctx, st, next.GetMeta())
		txn.Put(next)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return View(st, cmp.Or(st.Stores.Get(next.GetMeta().GetId()), next)), nil
}

// SetStore changes a store's key, the replicas of a deployed store, or the monitors of an external one.
func (s Service) SetStore(ctx context.Context, req *argonv1.SetStoreRequest) (*argonv1.SetStoreResponse, error) {
	current, err := s.GetStore(ctx, &argonv1.GetStoreRequest{Name: req.GetName()})
	if err != nil {
		return nil, err
	}
	old := current.GetStore().GetStore()
	switch deployed := old.GetDeployment() != nil; {
	case deployed && req.GetMonitors() != "":
		return nil, resource.Invalidf("%s is deployed by Argon, which manages its monitors", subject(req.GetName()))
	case !deployed && req.GetReplicas() != 0:
		return nil, externalReplicasError(req.GetName())
	case req.GetUser()+req.GetKey() != "" && req.GetReplicas() != 0:
		return nil, resource.Invalidf("%s: change the key and the number of replicas in separate requests", subject(req.GetName()))
	case !deployed || req.GetUser()+req.GetKey() != "":
		return s.reconnect(ctx, old, req)
	}
	v, err := s.change(ctx, req.GetName(), func(st *catalog.State, _ *catalog.Txn, next *argonv1.Store) error {
		if next.GetMeta().GetId() != old.GetMeta().GetId() {
			return changedError(req.GetName())
		}
		next.Deployment.Replicas = cmp.Or(req.GetReplicas(), next.GetDeployment().GetReplicas())
		return cmp.Or(resource.CheckRevision(catalog.KindStore, next.GetMeta(), req), CheckReplicas(st, next))
	})
	if err != nil {
		return nil, err
	}
	return &argonv1.SetStoreResponse{Store: v, Warnings: storeWarnings(v.GetStore())}, nil
}

func changedError(name string) error {
	return resource.Errorf(resource.ReasonConflict, "%s was changed by another request: try again", subject(name))
}

// RemoveStore removes an unused store, and returns once its record is gone.
func (s Service) RemoveStore(ctx context.Context, req *argonv1.RemoveStoreRequest) (*argonv1.RemoveStoreResponse, error) {
	var id string
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		old, ok := resource.ByName(&st.Stores, req.GetName())
		if !ok {
			return resource.NotFound(catalog.KindStore, req.GetName())
		}
		if err := cmp.Or(resource.CheckRevision(catalog.KindStore, old.GetMeta(), req),
			checkRemovable(st, old, req.GetForce())); err != nil {
			return err
		}
		next := proto.CloneOf(old)
		txn.Serialize(st.Revision) // An app may be starting to use the store.
		id, next.Removing = next.GetMeta().GetId(), true
		if d := next.GetDeployment(); d != nil {
			cephrecord.DropCephServers(d, func(serverID string) bool { return !st.Leases.Has(serverID) })
		}
		txn.Put(next)
		return nil
	})
	if err != nil {
		return nil, err
	}
	if _, err := s.Env.Await(ctx, func(st *catalog.State) bool { return !st.Stores.Has(id) }); err != nil {
		return nil, err
	}
	return &argonv1.RemoveStoreResponse{}, nil
}

func checkRemovable(st *catalog.State, s *argonv1.Store, force bool) error {
	name := s.GetMeta().GetName()
	var volumes, shares, down []string
	for _, v := range resource.SortByName(st.VolumesIn(name)) {
		// A volume that has moved away stays listed until its old image has been deleted.
		needed := !v.GetRemoving() && (v.GetStoreName() == name || v.GetMove().GetStore() == name)
		if !force || needed {
			volumes = append(volumes, record.QualifiedName(v))
		}
	}
	for _, share := range resource.SortByName(st.SharesIn(name)) {
		if !force || share.GetDesired() != argonv1.DesiredState_DESIRED_STATE_REMOVED {
			shares = append(shares, share.GetMeta().GetName())
		}
	}
	for id, server := range st.Servers.All() {
		if !force && cephrecord.RunsCeph(s, id) && !st.Leases.Has(id) {
			down = append(down, server.GetMeta().GetName())
		}
	}
	switch {
	case st.Cluster.GetSettings().GetDefaultStore() == name:
		return resource.Errorf(resource.ReasonInUse, "%s is the cluster's default store: choose another default first", subject(name))
	case len(shares) > 0:
		return resource.Errorf(resource.ReasonInUse, "%s holds %s: remove its shares first", subject(name), describe.Names("share", shares))
	case len(volumes) > 0:
		return resource.Errorf(resource.ReasonInUse, "%s holds %s: move or remove its volumes first",
			subject(name), describe.Names("volume", volumes))
	case len(down) > 0:
		return resource.Errorf(resource.ReasonServerDown,
			"%s cannot be erased from servers that are down (%s): start them, or skip them with --force",
			subject(name), strings.Join(down, ", "))
	}
	return checkNotRequested(st, name)
}

// checkNotRequested returns an error if an app may still have to create a volume in a store.
func checkNotRequested(st *catalog.State, store string) error {
	for app := range st.Apps.Values() {
		for _, v := range app.GetSpec().GetVolumes() {
			exists := catalog.NamedIn(&st.Volumes, app.GetMeta().GetProject(), v.GetName()) != nil
			if v.GetStorage().GetStore() == store && !exists && !record.IsShare(app) {
				return resource.Errorf(resource.ReasonInUse, "%s is used by app %s for volume %s: update or remove the app first",
					subject(store), record.QualifiedName(app), v.GetName())
			}
		}
	}
	return nil
}
