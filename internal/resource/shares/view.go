package shares

import (
	"cmp"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/share/sharerecord"
)

// View returns the API form of a share, given its app record.
func View(st *catalog.State, app *catalogv1.App) *argonv1.Share {
	name, spec := app.GetMeta().GetName(), specOf(st, app)
	v := &argonv1.ShareStatus{
		Volume: volumeName(app), Network: st.Networks.Get(spec.GetNetworkId()).GetMeta().GetName(),
		Users: sharerecord.Users(st, name), Problem: cmp.Or(app.GetSubvolume().GetProblem(), app.GetProblem()),
		Subvolume: app.GetSubvolume(),
	}
	if app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
		v.Problem = cmp.Or(v.GetProblem(), "the share is being removed")
	}
	if app.GetSubvolume().GetBackupJobId() != "" {
		v.Problem = cmp.Or(v.GetProblem(), "the share is being restored from a backup")
	}
	for _, s := range app.GetSubvolume().GetSnapshots() {
		if s.GetTaken() && !s.GetRemoving() && s.GetBackupJobId() == "" {
			v.Snapshots = append(v.Snapshots, s.GetName())
		}
	}
	for _, s := range catalog.Named(&st.Volumes, v.GetVolume()).GetSnapshots() {
		if app.GetSubvolume() == nil && !s.GetRemoving() && s.GetTemporaryFor() == nil && !record.ForBackup(s) {
			v.Snapshots = append(v.Snapshots, s.GetName())
		}
	}
	for m := range st.InstancesOf(app.GetMeta().GetId()) {
		v.FileServer, v.Usage = apiview.Machine(st, m), sharerecord.Usage(st, m)
		if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !record.Running(m) {
			v.Problem = cmp.Or(v.GetProblem(), m.GetStatus().GetReason())
		}
		for _, a := range sharerecord.Addresses(m, spec.GetNetworkId()) {
			v.Addresses = append(v.Addresses, a.String())
		}
		for ip := range st.FloatingIPsOf(m.GetMeta().GetId()) {
			v.FloatingIps = append(v.FloatingIps, ip.GetSpec().GetIps()...)
		}
	}
	out := resource.Present(st, &argonv1.Share{Status: v}, app, spec)
	out.Meta.Revision = max(app.GetMeta().GetRevision(), catalog.Named(&st.Volumes, v.GetVolume()).GetMeta().GetRevision())
	pending := cmp.Or(v.GetProblem(), schema.Condition(apps.View(st, app), schema.Ready).GetMessage())
	if cmp.Or(app.GetSubvolume().GetQuotaBytes(), catalog.Named(&st.Volumes, v.GetVolume()).GetSizeBytes()) < spec.GetSizeBytes() {
		pending = cmp.Or(pending, "growing")
	}
	schema.SetConditions(out, pending, app.GetSubvolume().GetProblem())
	return out
}
