package appops

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/secret"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/tenancy"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
)

// PlanAutomaticRollback validates and admits the app record that results from an automatic rollback. It
// returns the records to write in one transaction: g, and the records that must not change meanwhile.
// It performs no I/O, but may modify g.
func PlanAutomaticRollback(st *catalog.State, g *argonv1.App) (records []proto.Message, err error) {
	st = st.InProjectOf(g)
	// Validation selects the latest version of each secret, which may be the cause of the failure.
	if err := planSpec(st, proto.CloneOf(g)); err != nil {
		return nil, err
	}
	replaceExpiredSecrets(st, g)
	for _, v := range g.GetSpec().GetVolumes() {
		if !volumeExists(st, v) { // The controller would create an empty volume.
			return nil, fmt.Errorf("volume %s no longer exists", v.GetName())
		}
	}
	// An admin's ports also open on localhost. Nobody grants or withdraws that access, so it must not prevent
	// the rollback of a changed port. The app is therefore admitted as if a project member had created it.
	asMember := proto.CloneOf(g)
	asMember.Restricted = true
	g.RequiredGrants = tenancy.RequiredGrants(st, st.Apps.Get(g.GetMeta().GetId()), asMember, false)
	txn := new(catalog.Txn).Put(asMember)
	guardReferences(st, g, txn)
	if err := ops.AdmitAutomatic(st, txn, asMember); err != nil {
		return nil, err
	}
	_, writes := txn.Preview(st)
	records = []proto.Message{g}
	for _, w := range writes[1:] {
		records = append(records, w.New)
	}
	return records, nil
}

// replaceExpiredSecrets selects the latest version of each secret whose requested version is no longer stored.
func replaceExpiredSecrets(st *catalog.State, g *argonv1.App) {
	for _, use := range g.GetSpec().GetTemplate().GetContainer().GetSecrets() {
		s := catalog.Named(&st.Secrets, use.GetName())
		requested := func(v *argonv1.SecretValue) bool { return v.GetVersion() == use.GetVersion() }
		if !slices.ContainsFunc(s.GetValues(), requested) {
			use.Version = secret.Latest(s)
		}
	}
}

func volumeExists(st *catalog.State, mount *argonv1.AppVolume) bool {
	for v := range st.Volumes.InProject() {
		if apps.MatchesVolume(mount, v.GetMeta().GetName()) && !v.GetRemoving() {
			return true
		}
	}
	return false
}
