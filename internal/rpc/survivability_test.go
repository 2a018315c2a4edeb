package rpc

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestStatusReportsSurvivability(t *testing.T) {
	w := newFixture(t)
	w.server("A", func(s *argonv1.Server) { s.VoterRole = argonv1.VoterRole_VOTER_ROLE_VOTER })
	res, err := call(t, w.cluster.Status, &argonv1.StatusRequest{})
	w.must(err)
	if s := res.GetSurvivability(); res.GetSpareCapacity().GetServers() != 1 || s.GetServers() != 0 || s.GetLimit() != argonv1.SurvivabilityLimit_SURVIVABILITY_LIMIT_QUORUM {
		t.Errorf("two servers with one voter: reserve %v, survivability %v", res.GetSpareCapacity(), s)
	}
}
