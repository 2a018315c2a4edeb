package cluster

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/resource/invariant"
)

func TestCheckFailsOnlyForViolations(t *testing.T) {
	for _, level := range []argonv1.FindingLevel{invariant.Violation, invariant.Warning, invariant.Pending} {
		for _, format := range []output.Format{output.Table, output.JSON} {
			var out strings.Builder
			err := printFindings(&out, format, []*argonv1.Finding{{Level: level, Name: "web"}})
			if (err != nil) != (level == invariant.Violation) || !strings.Contains(out.String(), "web") {
				t.Errorf("%v as %v: got %q, %v", level, format, &out, err)
			}
		}
	}
}
