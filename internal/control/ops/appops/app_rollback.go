package appops

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// KeepPortsIfTaken gives g, the result of an automatic rollback, the app's current ports if another workload has
// taken a former one, as when two apps have swapped their ports. It reports whether it has done so.
func KeepPortsIfTaken(st *catalog.State, g *argonv1.App) bool {
	st = st.InProjectOf(g)
	taken := slices.ContainsFunc(g.GetSpec().GetTemplate().GetPorts(), func(p *argonv1.PublishedPort) bool {
		return machineops.OtherPublisher(st, g.GetMeta().GetName(), p) != ""
	})
	if taken {
		g.Spec.Template.Ports = proto.CloneOf(st.Apps.Get(g.GetMeta().GetId()).GetSpec().GetTemplate()).GetPorts()
	}
	return taken
}

// PlanAutomaticRollback validates and admits the app record that results from an automatic rollback. It
// returns the records to write in one transaction: g, and the records that must not change meanwhile.
// It performs no I/O, but may modify g.
func PlanAutomaticRollback(st *catalog.State, g *argonv1.App) (records []proto.Message, err error) {
	st = st.InProjectOf(g)
	current := st.Apps.Get(g.GetMeta().GetId())
	if err := runSteps(st, proto.CloneOf(g), planSpec, checkVolumesRemain); err != nil {
		return nil, err
	}
	g.Spec = withSecretVersions(st, g.GetSpec(), g.GetSpec())
	// The ports of an admin's app also open on localhost, which admission counts as host access. That would
	// prevent the rollback of every port change, so the app is admitted as if a project member had created it.
	asMember := proto.CloneOf(g)
	asMember.Restricted = true
	g.RequiredGrants = tenancy.RequiredGrants(st, current, asMember, false)
	txn := new(catalog.Txn).Put(asMember)
	guardReferences(st, g, txn)
	if err := ops.AdmitAutomatic(st, txn, asMember); err != nil {
		return nil, err
	}
	_, writes := txn.Preview(st)
	records = []proto.Message{g}
	for _, w := range writes {
		if w.New != asMember {
			records = append(records, w.New)
		}
	}
	return records, nil
}

// rollBackTo returns an app to a previous spec at a user's request. The app keeps the latest versions of its
// secrets, unless those versions may be the reason for the rollback.
func rollBackTo(st *catalog.State, g *argonv1.App, previous *argonv1.AppSpec, now *timestamppb.Timestamp) error {
	old := g.GetSpec()
	g.Spec = apps.RolledBack(old, previous)
	if err := runSteps(st, g, planApp, checkVolumesRemain); err != nil {
		return err
	}
	if g.GetUnverified() || apps.SameInstances(old, g.GetSpec()) {
		g.Spec = withSecretVersions(st, g.GetSpec(), previous)
	}
	startUpdate(st, g, old, now)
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
func checkVolumesRemain(st *catalog.State, g *argonv1.App) error {
	mounted := st.Apps.Get(g.GetMeta().GetId()).GetSpec().GetVolumes()
	for _, v := range g.GetSpec().GetVolumes() {
		if apps.IndexOfVolume(mounted, v) < 0 && !volumeExists(st, g, v) {
			return ops.Errorf(ops.ReasonUnsuitable,
				"volume %s no longer exists: restore it, or update the app to mount a new volume", v.GetName())
		}
	}
	return nil
}

func volumeExists(st *catalog.State, g *argonv1.App, mount *argonv1.AppVolume) bool {
	for _, v := range apps.MountedVolumes(st, g, mount) {
		if !v.GetRemoving() {
			return true
		}
	}
	return false
}
