// Package stores implements the operations on Ceph stores and their disks. It validates requests and
// records the desired state. Packages controller/cephstore and agent/cephnode carry out the changes.
package stores

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// Service implements the operations on the disks of stores.
type Service struct {
	Env *resource.Env
}

func subject(name string) resource.Object {
	return resource.Object{Kind: catalog.KindStore, Name: name}
}

// Kind returns the rules of stores.
func Kind() standard.Kind {
	return standard.Rules[*catalogv1.Store, *argonv1.Store]{
		CheckName: checkName, Validate: validate, Derive: specOf, Expand: expand, Delete: planDeletion,
		View: View, Show: hideFromTenants,
	}
}

func specOf(st *catalog.State, s *catalogv1.Store) proto.Message {
	spec := &argonv1.StoreSpec{Type: s.GetType(), Replicas: s.GetDeployment().GetReplicas(), Encrypted: cephrecord.Encrypted(s)}
	if s.GetDeployment() == nil {
		spec.External = s.GetCeph()
	}
	for _, disk := range s.GetDeployment().GetDisks() {
		if !disk.GetLeaving() {
			spec.Disks = append(spec.Disks, resource.ServerName(st, disk.GetServerId())+":"+disk.GetPath())
		}
	}
	return spec
}

// View returns the public form of a store.
func View(st *catalog.State, s *catalogv1.Store) *argonv1.Store {
	name := s.GetMeta().GetName()
	status := schema.Pick(&argonv1.StoreStatus{
		IsDefault: st.Cluster.GetSettings().GetDefaultStore() == name, ServerNames: map[string]string{},
		Volumes: uint32(len(slices.Collect(st.VolumesIn(name)))), Shares: uint32(len(slices.Collect(st.SharesIn(name)))),
	}, s, s.GetStatus())
	if s.GetDeployment() != nil {
		status.FailureDomain = cephlayout.Layout(st, s).FailureDomain
	}
	for _, m := range s.GetDeployment().GetMonitors() {
		status.ServerNames[m.GetServerId()] = resource.ServerName(st, m.GetServerId())
	}
	for _, disk := range s.GetDeployment().GetDisks() {
		status.ServerNames[disk.GetServerId()] = resource.ServerName(st, disk.GetServerId())
	}
	out := resource.Present(st, &argonv1.Store{Status: status}, s, specOf(st, s))
	setConditions(out)
	return out
}

func setConditions(s *argonv1.Store) {
	pending := ""
	if health := s.GetStatus().GetHealth(); health != argonv1.StoreHealth_STORE_HEALTH_HEALTHY {
		pending = cmp.Or(s.GetStatus().GetDetail(), record.FormatEnum(health), "being created")
	}
	schema.SetConditions(s, pending, "")
}

// hideFromTenants reduces a store to what a tenant needs to choose one.
func hideFromTenants(_ *catalog.State, caller authz.Rights, s *catalogv1.Store, out *argonv1.Store) bool {
	if caller.Cluster == authz.None {
		out.Meta = &argonv1.Meta{Id: s.GetMeta().GetId(), Name: s.GetMeta().GetName()}
		out.Spec = &argonv1.StoreSpec{Type: s.GetType(), Encrypted: cephrecord.Encrypted(s)}
		out.Status = &argonv1.StoreStatus{Health: s.GetStatus().GetHealth(), IsDefault: out.GetStatus().GetIsDefault()}
		setConditions(out)
	}
	return true
}

// editable returns a copy of the named store's record, unless the store is being removed.
func editable(st *catalog.State, name string) (*catalogv1.Store, error) {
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
	case "", driver.MirrorName:
		return nil
	case driver.LocalName:
		return resource.Invalidf("the store local cannot be the default, because its volumes cannot fail over")
	}
	store, err := editable(st, name)
	if err != nil {
		return err
	}
	txn.Touch(store)
	return nil
}

func expand(ctx context.Context, w standard.Write, old, s *catalogv1.Store) error {
	spec := s.GetSpec()
	s.Spec = nil
	if old == nil {
		return planCreation(ctx, w, s, spec)
	}
	if spec.GetReplicas() != old.GetSpec().GetReplicas() {
		s.Deployment.Replicas = spec.GetReplicas()
		if err := checkDataServers(w.State, s); err != nil {
			return err
		}
		w.Report.Warnings = storeWarnings(s)
	}
	s.Ceph = cmp.Or(spec.GetExternal(), s.GetCeph())
	s.Ceph.User = cmp.Or(spec.GetNewUser(), s.GetCeph().GetUser())
	if spec.GetKey() == "" && proto.Equal(old.GetCeph(), s.GetCeph()) {
		return nil
	}
	if _, err := testConnection(ctx, w, s, spec.GetKey()); err != nil {
		return err
	}
	w.Txn.Serialize(w.State.Revision) // A workload may be taking the address of a monitor.
	if spec.GetKey() != "" && len(slices.Collect(w.State.VolumesIn(s.GetMeta().GetName()))) > 0 {
		w.Warnf("attached volumes use the old key until they are attached again: keep the old key valid until then")
	}
	return putKey(ctx, w, s, spec.GetKey())
}

func planDeletion(_ context.Context, w standard.Write, s *catalogv1.Store) error {
	if err := checkRemovable(w.State, s, w.Deletion.GetAbandon()); err != nil {
		return err
	}
	w.Txn.Serialize(w.State.Revision) // An app may be starting to use the store.
	s.Removing = true
	if d := s.GetDeployment(); d != nil {
		cephrecord.DropCephServers(d, func(serverID string) bool { return !w.State.Leases.Has(serverID) })
	}
	w.AfterCommit(func(ctx context.Context) error {
		_, err := w.Env.Await(ctx, func(st *catalog.State) bool { return !st.Stores.Has(s.GetMeta().GetId()) })
		return err
	})
	return nil
}

func checkRemovable(st *catalog.State, s *catalogv1.Store, force bool) error {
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
