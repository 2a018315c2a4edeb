package clusters

import (
	"cmp"
	"context"
	"fmt"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// CheckUpgrade reports whether the next server can be upgraded now.
func (s Bootstrap) CheckUpgrade(ctx context.Context, _ *argonv1.CheckUpgradeRequest) (*argonv1.CheckUpgradeResponse, error) {
	status, err := s.Status(ctx, &argonv1.StatusRequest{})
	if err != nil {
		return nil, err
	}
	reasons := upgradeBlockers(status)
	return &argonv1.CheckUpgradeResponse{
		Ready: len(reasons) == 0, Reasons: resource.Texts(reasons), Hints: resource.Actionable(reasons...),
		Order: upgradeOrder(status), Unfinished: isOutdated(status.GetCluster()),
	}, nil
}

func isOutdated(c *argonv1.Cluster) bool { return int(c.GetSchemaVersion()) < catalog.SchemaVersion }

// FinishUpgrade raises the catalog's schema version, and waits until the leader has migrated the records.
func (s Service) FinishUpgrade(ctx context.Context, _ *argonv1.FinishUpgradeRequest) (*argonv1.FinishUpgradeResponse, error) {
	err := s.Env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error {
		if !isOutdated(st.Cluster) {
			return nil
		}
		if err := checkAllUpgraded(st, st.Servers.Get(s.Env.ServerID)); err != nil {
			return err
		}
		return txn.RaiseSchema(ctx)
	})
	if err != nil {
		return nil, err
	}
	_, err = s.Env.Await(ctx, func(st *catalog.State) bool { return st.Cluster.GetMigratingFrom() == 0 })
	return &argonv1.FinishUpgradeResponse{SchemaVersion: uint32(catalog.SchemaVersion)}, err
}

// checkAllUpgraded returns an error if a server might run another version than the given one.
func checkAllUpgraded(st *catalog.State, own *argonv1.Server) error {
	for _, s := range resource.SortedRecords(&st.Servers) {
		is := resource.Object{Kind: catalog.KindServer, Name: s.GetMeta().GetName()}
		switch {
		case !st.Leases.Has(s.GetMeta().GetId()):
			return resource.Errorf(resource.ReasonServerDown, "%s is down, so its version is unknown: start it, or remove it", is)
		case s.GetVersion() != own.GetVersion():
			return resource.Errorf(resource.ReasonUnsuitable, "%s runs version %.80q, and server %s runs %q: upgrade all servers first",
				is, s.GetVersion(), own.GetMeta().GetName(), own.GetVersion())
		}
	}
	return nil
}

// upgradeBlockers returns the reasons not to restart another server now.
func upgradeBlockers(s *argonv1.StatusResponse) []*argonv1.Hint {
	var why []*argonv1.Hint
	if s.GetState() != argonv1.ClusterState_CLUSTER_STATE_READY {
		why = append(why, record.Hint(cmp.Or(s.GetDetail(), "this server is "+record.FormatEnum(s.GetState()))))
	}
	for _, v := range s.GetServers() {
		if !v.GetAlive() {
			why = append(why, record.Hintf("server %s is down", v.GetServer().GetMeta().GetName()))
		}
	}
	if n := s.GetVolumesDegraded(); n > 0 {
		why = append(why, record.Hint(fmt.Sprintf("%d of %s not healthy", n,
			english.Plural(int(s.GetVolumesTotal()), "volume", "")), resource.Remedy(resource.ActionList, "volume", "")))
	}
	if s.GetLeaderId() == "" {
		why = append(why, record.Hint("the cluster has no leader"))
	}
	return why
}

// upgradeOrder returns all servers, with the leader last.
func upgradeOrder(s *argonv1.StatusResponse) []*argonv1.CheckUpgradeResponse_Step {
	var steps, last []*argonv1.CheckUpgradeResponse_Step
	for _, v := range s.GetServers() {
		meta := v.GetServer().GetMeta()
		step := &argonv1.CheckUpgradeResponse_Step{
			Server: meta.GetName(), Version: v.GetServer().GetVersion(), Leader: meta.GetId() == s.GetLeaderId(),
		}
		if step.GetLeader() {
			last = append(last, step)
		} else {
			steps = append(steps, step)
		}
	}
	return append(steps, last...)
}
