package cluster

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestRecoverySummaryCountsInstancesSeparately(t *testing.T) {
	st := catalog.NewState()
	st.Machines.Put("vm", &catalogv1.Machine{})
	st.Machines.Put("web-1", &catalogv1.Machine{InstanceOf: &argonv1.InstanceOf{Number: 1}, Kind: record.KindContainer})
	st.Machines.Put("web-2", &catalogv1.Machine{InstanceOf: &argonv1.InstanceOf{Number: 2}, Kind: record.KindContainer})
	if got, want := workloadCounts(st), "1 machine, 2 app instances"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
