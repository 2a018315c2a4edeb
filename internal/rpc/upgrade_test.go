package rpc

import (
	"slices"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestCheckUpgrade(t *testing.T) {
	w := newFixture(t)
	res, err := call(t, w.cluster.CheckUpgrade, &argonv1.CheckUpgradeRequest{})
	w.must(err)
	if order := res.GetOrder(); !res.GetReady() || len(order) != 2 || order[1].GetServer() != "a" || !order[1].GetLeader() {
		t.Errorf("healthy cluster: got %v, want ready with leader a last", res)
	}
	w.must(w.store.Servers.Create(t.Context(), &argonv1.Server{Meta: &argonv1.Meta{Id: "D", Name: "d"}, Roles: record.AllRoles()}))
	res, err = call(t, w.cluster.CheckUpgrade, &argonv1.CheckUpgradeRequest{})
	w.must(err)
	if res.GetReady() || !slices.Equal(res.GetReasons(), []string{"server d is down"}) {
		t.Errorf("with a server down: got %v", res)
	}
}
