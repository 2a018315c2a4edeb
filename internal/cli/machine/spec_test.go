package machine

import (
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// TestSpecFieldPathsExist checks that every flag's field mask path names a real field. The paths
// are strings, so the compiler does not notice when a field is renamed.
func TestSpecFieldPathsExist(t *testing.T) {
	spec := defaultSpec()
	spec.add(&cobra.Command{})
	for _, f := range spec.fields() {
		if _, err := fieldmaskpb.New(&argonv1.MachineSpec{}, f.path); err != nil {
			t.Errorf("--%s: %v", f.flag, err)
		}
	}
}
