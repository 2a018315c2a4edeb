package shareops

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/ops/apiview"
	"github.com/argon-cluster/argon/internal/control/workload/shares"
)

func viewNamed(st *catalog.State, name string) (*argonv1.ShareView, error) {
	g := shares.Named(st, name)
	if g == nil {
		return nil, ops.NotFound(kind, name)
	}
	return View(st, g), nil
}

// View returns the API form of a share, given its app record.
func View(st *catalog.State, g *argonv1.App) *argonv1.ShareView {
	name, spec := g.GetMeta().GetName(), specOf(st, g)
	v := &argonv1.ShareView{
		Meta: g.GetMeta(), Spec: spec, Volume: volumeName(g), Network: st.Networks.Get(spec.GetNetworkId()).GetMeta().GetName(),
		Users: shares.Users(st, name), Problem: cmp.Or(g.GetSubvolume().GetProblem(), g.GetProblem()), Subvolume: g.GetSubvolume(),
	}
	if g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED {
		v.Problem = cmp.Or(v.GetProblem(), "the share is being removed")
	}
	if g.GetSubvolume().GetBackupJobId() != "" {
		v.Problem = cmp.Or(v.GetProblem(), "the share is being restored from a backup")
	}
	for _, s := range g.GetSubvolume().GetSnapshots() {
		if s.GetTaken() && !s.GetRemoving() && s.GetBackupJobId() == "" {
			v.Snapshots = append(v.Snapshots, s.GetName())
		}
	}
	for _, s := range catalog.Named(&st.Volumes, v.GetVolume()).GetSnapshots() {
		if g.GetSubvolume() == nil && !s.GetRemoving() && s.GetTemporaryFor() == nil && !record.ForBackup(s) {
			v.Snapshots = append(v.Snapshots, s.GetName())
		}
	}
	for m := range st.InstancesOf(g.GetMeta().GetId()) {
		v.FileServer, v.Usage = apiview.Machine(st, m), shares.Usage(st, m)
		if m.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !record.Running(m) {
			v.Problem = cmp.Or(v.GetProblem(), m.GetStatus().GetReason())
		}
		for _, a := range shares.Addresses(m, spec.GetNetworkId()) {
			v.Addresses = append(v.Addresses, a.String())
		}
		for ip := range st.FloatingIPsOf(m.GetMeta().GetId()) {
			v.FloatingIps = append(v.FloatingIps, ip.GetSpec().GetIps()...)
		}
	}
	return v
}
