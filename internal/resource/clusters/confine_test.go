package clusters

import (
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

func TestConfinedStatusNamesNoVolume(t *testing.T) {
	st := &catalog.State{}
	for confinedTo, wantName := range map[string]bool{"": true, "B": false} {
		limit := tolerance{st: st, zones: map[string]bool{}}
		limit.addVolume(&catalogv1.Volume{Meta: &argonv1.Meta{Name: "payroll"}, Epoch: 1})
		res := &argonv1.StatusResponse{Survivability: limit.lowest}
		resource.Scope{State: st, ConfinedTo: confinedTo}.RedactStatus(res)
		if got := res.GetSurvivability().GetDetail(); got == "" || strings.Contains(got, "payroll") != wantName {
			t.Errorf("confined to %q: detail = %q, want the volume's name: %v", confinedTo, got, wantName)
		}
	}
}
