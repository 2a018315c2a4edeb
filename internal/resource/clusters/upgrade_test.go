package clusters

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestUpgradeCheck(t *testing.T) {
	server := func(name string, alive bool) *argonv1.ServerView {
		return &argonv1.ServerView{Alive: alive, Server: &argonv1.Server{Meta: &argonv1.Meta{Id: name, Name: name}, Roles: record.AllRoles(), Version: "v1"}}
	}
	fine := func() *argonv1.StatusResponse {
		return &argonv1.StatusResponse{State: argonv1.ClusterState_CLUSTER_STATE_READY, LeaderId: "s1", Servers: []*argonv1.ServerView{server("s1", true), server("s2", true)}}
	}
	if why := upgradeBlockers(fine()); len(why) > 0 {
		t.Errorf("upgradeBlockers(healthy cluster) = %v, want none", why)
	}
	want := []*argonv1.CheckUpgradeResponse_Step{{Server: "s2", Version: "v1"}, {Server: "s1", Version: "v1", Leader: true}}
	if got := upgradeOrder(fine()); !slices.EqualFunc(got, want, func(a, b *argonv1.CheckUpgradeResponse_Step) bool { return proto.Equal(a, b) }) {
		t.Errorf("upgradeOrder = %+v", got)
	}
	for wantText, change := range map[string]func(*argonv1.StatusResponse){
		"server s2 is down": func(s *argonv1.StatusResponse) { s.Servers[1].Alive = false },
		"1 of 3 volumes":    func(s *argonv1.StatusResponse) { s.VolumesDegraded, s.VolumesTotal = 1, 3 },
		"no leader":         func(s *argonv1.StatusResponse) { s.LeaderId = "" },
		"waiting for quorum": func(s *argonv1.StatusResponse) {
			s.State, s.Detail = argonv1.ClusterState_CLUSTER_STATE_STARTING, "waiting for quorum"
		},
	} {
		s := fine()
		change(s)
		if why := resource.Texts(upgradeBlockers(s)); len(why) != 1 || !strings.Contains(why[0], wantText) {
			t.Errorf("upgradeBlockers = %q, want one containing %q", why, wantText)
		}
	}
}
