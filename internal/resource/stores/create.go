package stores

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/cephrecord"
	"github.com/argon-cluster/argon/internal/catalog/describe"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/cephlayout"
	"github.com/argon-cluster/argon/internal/volume/ceph/deploy"
	"github.com/argon-cluster/argon/internal/volume/ceph/probe"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// planCreation completes the record of a new store after it has checked the disks or the connection.
func planCreation(ctx context.Context, w standard.Write, s *catalogv1.Store, spec *argonv1.StoreSpec) (err error) {
	id, name, key, external := s.GetMeta().GetId(), s.GetMeta().GetName(), spec.GetKey(), spec.GetExternal()
	switch {
	case spec.GetNewUser() != "":
		return resource.Invalidf("%s: new_user applies only to an existing store", subject(name))
	case external == nil && key != "":
		return resource.Invalidf("%s: a deployed store generates its own key", subject(name))
	case external != nil && (key == "") == (external.GetKeySecret() == ""):
		return resource.Invalidf("%s: specify either a key or a secret that holds the key", subject(name))
	}
	if err := checkConflicts(w.State, name, external); err != nil {
		return err
	}
	s.Type, s.Ceph = argonv1.VolumeStore_VOLUME_STORE_CEPH, external
	if external != nil {
		var found probe.Cluster
		found, err = testConnection(ctx, w, s, key)
		s.Ceph.Fsid, s.Status = found.FSID, &catalogv1.StoreStatus{DaemonAddresses: found.Addresses}
	} else {
		key, err = deploy.NewKey(), Service{Env: w.Env}.planDeployment(ctx, w.State, w.Txn, s, spec)
	}
	if err := cmp.Or(err, checkPoolUnused(w.State, s)); err != nil {
		return err
	}
	s.Ceph.KeySecret = cmp.Or(s.GetCeph().GetKeySecret(), "store-"+strings.ToLower(id))
	w.Txn.Serialize(w.State.Revision)
	const trust = "any host that can intercept the traffic to Ceph's monitors can become root on the servers: keep that network private"
	w.Report.Warnings = slices.Concat(storeWarnings(s), clientWarnings(w.State), []string{trust})
	w.AfterCommit(func(ctx context.Context) error {
		w.Env.RecordEvent(ctx, argonv1.Severity_SEVERITY_INFO, catalog.KindStore, id, name, "store-created", "created")
		return nil
	})
	return putKey(ctx, w, s, key)
}

func checkName(name string) error {
	if name == driver.MirrorName || name == driver.LocalName {
		return resource.Invalidf("%s: the name is reserved for a built-in store", subject(name))
	}
	return resource.CheckName(catalog.KindStore, name)
}

func validate(s *catalogv1.Store) error {
	switch spec, external := s.GetSpec(), s.GetSpec().GetExternal(); {
	case spec.GetType() != 0 && spec.GetType() != argonv1.VolumeStore_VOLUME_STORE_CEPH:
		return fmt.Errorf("invalid type %s (want ceph)", record.FormatEnum(spec.GetType()))
	case external != nil && s.GetDeployment() != nil:
		return errors.New("the store is deployed by Argon, which manages its monitors")
	case s.GetDeployment() == nil && (external == nil) == (len(spec.GetDisks()) == 0):
		return errors.New("specify either disks or an external Ceph cluster")
	case external != nil && spec.GetEncrypted():
		return errors.New("the store is an external Ceph cluster, whose disks Argon cannot encrypt")
	case external != nil && spec.GetReplicas() != 0:
		return errors.New("the store is an external Ceph cluster: set the number of replicas on its pools")
	}
	return nil
}

// checkConflicts returns an error if existing records prevent the creation of a store.
func checkConflicts(st *catalog.State, name string, external *argonv1.CephConnection) error {
	if other := cephrecord.DeployedStore(st); other != nil && external == nil {
		return resource.Errorf(resource.ReasonUnsuitable,
			"%s: a cluster can deploy only one Ceph store: add the disks to store %s",
			subject(name), other.GetMeta().GetName())
	}
	key := external.GetKeySecret()
	if key != "" && (driver.StoreWithKey(st, key) != nil ||
		len(slices.Collect(st.AppsWith(key)))+len(slices.Collect(st.MachinesWith(key))) > 0) {
		return resource.Errorf(resource.ReasonInUse, "%s: secret %s is used by a workload or another store", subject(name), key)
	}
	return checkPortsFree(st, name, external == nil)
}

// checkPortsFree returns an error if a workload publishes a port that Ceph's daemons need.
func checkPortsFree(st *catalog.State, store string, deployed bool) error {
	check := func(noun, name string, spec *argonv1.MachineSpec) error {
		for _, p := range spec.GetPorts() {
			if !p.GetUdp() && driver.Reserves(deployed, p.GetClusterPort()) {
				return resource.Errorf(resource.ReasonInUse, "%s: Ceph needs port %d, which %s %s publishes",
					subject(store), p.GetClusterPort(), noun, name)
			}
		}
		return nil
	}
	for app := range st.Apps.Values() { // An app keeps its ports while it has no instance.
		if err := check(record.AppNoun(app), record.QualifiedName(app), app.GetSpec().GetTemplate()); err != nil {
			return err
		}
	}
	for m := range st.MachinesPublished() {
		if err := check(record.Noun(m), record.QualifiedName(m), m.GetSpec()); err != nil {
			return err
		}
	}
	return nil
}

// checkPoolUnused returns an error if another store depends on the same pool or daemons.
func checkPoolUnused(st *catalog.State, s *catalogv1.Store) error {
	for other := range st.Stores.Values() {
		switch c := other.GetCeph(); {
		case c.GetFsid() != s.GetCeph().GetFsid():
		case other.GetDeployment() != nil:
			return resource.Errorf(resource.ReasonInUse,
				"%s: this Ceph cluster is the deployed store %s, and cannot be added again",
				subject(s.GetMeta().GetName()), other.GetMeta().GetName())
		case c.GetPool() == s.GetCeph().GetPool():
			return resource.Errorf(resource.ReasonInUse, "%s: pool %s already belongs to store %s",
				subject(s.GetMeta().GetName()), s.GetCeph().GetPool(), other.GetMeta().GetName())
		}
	}
	return nil
}

// planDeployment fills in the record of a store that Argon deploys.
func (s Service) planDeployment(
	ctx context.Context, st *catalog.State, txn *catalog.Txn, store *catalogv1.Store, spec *argonv1.StoreSpec,
) error {
	store.Ceph = &argonv1.CephConnection{Fsid: uuid.NewString(), User: deploy.User, Pool: deploy.Pool, FileSystem: deploy.FileSystem}
	store.Deployment = &argonv1.CephDeployment{}
	for _, entry := range spec.GetDisks() {
		server, path, _ := strings.Cut(entry, ":")
		if server == "" || path == "" {
			return resource.Invalidf("invalid disk %q (want SERVER:PATH, such as s1:/dev/sdb)", entry)
		}
		disk, err := s.inspect(ctx, st, &argonv1.AddDiskRequest{
			Store: store.GetMeta().GetName(), Server: server, Path: path, Encrypt: spec.GetEncrypted(),
		})
		if err != nil {
			return err
		}
		if _, err := s.createKey(ctx, st, txn, disk); err != nil {
			return err
		}
		if err := appendDisk(store, disk); err != nil {
			return err
		}
	}
	store.Deployment.Replicas = cmp.Or(spec.GetReplicas(), uint32(min(resource.MaxReplicas, len(cephlayout.DataServers(st, store)))))
	cephlayout.AddMonitors(st, store)
	return checkDataServers(st, store)
}

func storeWarnings(s *catalogv1.Store) []string {
	switch d := s.GetDeployment(); {
	case d == nil:
		return []string{"from now on, only workloads in bridged networks can connect to this Ceph cluster"}
	case d.GetReplicas() == 1:
		return []string{"the store keeps one replica, so the failure of any disk loses data"}
	case len(d.GetMonitors()) < 3:
		return []string{"the store has fewer than three monitors, so it is unavailable while a monitor's server is down"}
	}
	return nil
}

func clientWarnings(st *catalog.State) []string {
	var names []string
	for _, server := range resource.SortedRecords(&st.Servers) {
		if record.AcceptsWorkloads(server) && (record.Confined(server) || !record.HasCapability(server, record.CapRBDClient)) {
			names = append(names, server.GetMeta().GetName())
		}
	}
	if len(names) == 0 {
		return nil
	}
	return []string{
		describe.Names("server", names) +
			" cannot attach the store's volumes, which requires the vote role and the packages ceph-common and qemu-block-extra",
	}
}
