package clusters

import (
	"cmp"
	"context"
	"fmt"

	"github.com/dustin/go-humanize/english"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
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
		Order: upgradeOrder(status),
	}, nil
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
