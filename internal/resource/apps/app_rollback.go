package apps

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// KeepPortsIfTaken gives app, the result of an automatic rollback, the app's current ports if another workload has
// taken a former one, as when two apps have swapped their ports. It reports whether it has done so.
func KeepPortsIfTaken(st *catalog.State, app *catalogv1.App) bool {
	st = st.InProjectOf(app)
	taken := slices.ContainsFunc(app.GetSpec().GetTemplate().GetPorts(), func(p *argonv1.PublishedPort) bool {
		return machines.OtherPublisher(st, app.GetMeta().GetName(), p) != ""
	})
	if taken {
		app.Spec.Template.Ports = proto.CloneOf(st.Apps.Get(app.GetMeta().GetId()).GetSpec().GetTemplate()).GetPorts()
	}
	return taken
}

// PlanAutomaticRollback validates and admits the app record that results from an automatic rollback. It
// returns the records to write in one serialized transaction: app, and the records that must not change meanwhile.
// It performs no I/O, but may modify app.
func PlanAutomaticRollback(st *catalog.State, app *catalogv1.App) (records []proto.Message, err error) {
	st = st.InProjectOf(app)
	current := st.Apps.Get(app.GetMeta().GetId())
	if err := runSteps(st, proto.CloneOf(app), planSpec, checkVolumesRemain); err != nil {
		return nil, err
	}
	app.Spec = withSecretVersions(st, app.GetSpec(), app.GetSpec())
	// The ports of an admin's app also open on localhost, which admission counts as host access. That would
	// prevent the rollback of every port change, so the app is admitted as if a project member had created it.
	asMember := proto.CloneOf(app)
	asMember.Restricted = true
	app.RequiredGrants = tenancy.RequiredGrants(st, current, asMember, false)
	txn := new(catalog.Store).TxnOn(st)
	if err := (standard.Write{State: st, Txn: txn}).Put(context.Background(), Kind(), current, asMember); err != nil {
		return nil, err
	}
	app.Meta = asMember.GetMeta()
	if err := resource.AdmitAutomatic(st, txn, asMember); err != nil {
		return nil, err
	}
	_, writes := txn.Preview(st)
	records = []proto.Message{app}
	for _, w := range writes {
		if w.New != asMember {
			records = append(records, w.New)
		}
	}
	return records, nil
}

// rollBackTo returns an app to a previous spec at a user's request. The app keeps the latest versions of its
// secrets, unless those versions may be the reason for the rollback.
func rollBackTo(st *catalog.State, app *catalogv1.App, previous *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := app.GetSpec()
	app.Spec = appplan.RolledBack(old, previous)
	if err := runSteps(st, app, planApp, checkVolumesRemain); err != nil {
		return err
	}
	if app.GetUnverified() || appplan.SameInstances(old, app.GetSpec()) {
		app.Spec = withSecretVersions(st, app.GetSpec(), previous)
	}
	startUpdate(st, app, old, now)
	return nil
}

// withSecretVersions returns a copy of a validated spec, in which each secret has the same version as in
// another spec. A secret gets the latest version if the other version is no longer stored.
func withSecretVersions(st *catalog.State, spec, other *argonv1.AppSpec) *argonv1.AppSpec {
	versions := map[string]uint32{}
	for _, use := range other.GetTemplate().GetContainer().GetSecrets() {
		versions[use.GetName()] = use.GetVersion()
	}
	spec = proto.CloneOf(spec)
	for _, use := range spec.GetTemplate().GetContainer().GetSecrets() {
		wanted := func(v *argonv1.SecretValue) bool { return v.GetVersion() == versions[use.GetName()] }
		s := catalog.Named(&st.Secrets, use.GetName())
		use.Version = secret.Latest(s)
		if slices.ContainsFunc(s.GetValues(), wanted) {
			use.Version = versions[use.GetName()]
		}
	}
	return spec
}

// checkVolumesRemain rejects a rollback that would mount a new, empty volume in place of a removed or renamed one.
func checkVolumesRemain(st *catalog.State, app *catalogv1.App) error {
	mounted := st.Apps.Get(app.GetMeta().GetId()).GetSpec().GetVolumes()
	for _, v := range app.GetSpec().GetVolumes() {
		if appplan.IndexOfVolume(mounted, v) < 0 && !volumeExists(st, app, v) {
			return resource.Errorf(resource.ReasonUnsuitable,
				"volume %s no longer exists: restore it, or update the app to mount a new volume", v.GetName())
		}
	}
	return nil
}

func volumeExists(st *catalog.State, app *catalogv1.App, mount *argonv1.AppVolume) bool {
	for _, v := range appplan.MountedVolumes(st, app, mount) {
		if !v.GetRemoving() {
			return true
		}
	}
	return false
}
