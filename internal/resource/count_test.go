package resource

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestSharesAreNotCountedAsApps(t *testing.T) {
	st, res := catalog.NewState(), &argonv1.StatusResponse{}
	for id, c := range map[string]*argonv1.Container{
		"app": {}, "share": {Export: &argonv1.ShareExport{}}, "mount": {ServerMount: &argonv1.ServerMount{}},
	} {
		st.Machines.Put(id, &catalogv1.Machine{Kind: record.KindContainer, Spec: &argonv1.MachineSpec{Container: c}})
	}
	if CountWorkloads(res, st, st.Machines.Values()); res.GetInstancesTotal() != 1 || res.GetMachinesTotal() != 0 {
		t.Errorf("counted %v, want one instance", res)
	}
}
