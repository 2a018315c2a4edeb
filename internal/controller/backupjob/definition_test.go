package backupjob

import (
	"slices"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestBackupHasEveryClusterWideKind(t *testing.T) {
	omitted := []string{catalog.KindStore, catalog.KindBackupTarget} // They depend on the site.
	for _, kind := range schema.Kinds() {
		if catalog.OwnedByProjects(kind) || slices.Contains(omitted, kind) {
			continue
		}
		empty := catalog.NewState()
		st, _ := new(catalog.Txn).CreateUnchecked(empty.NewRecord(kind, "sample")).Preview(empty)
		if d, err := new(job).defineCluster(t.Context(), st); err != nil || !strings.Contains(d.String(), `"sample"`) {
			t.Errorf("defineCluster omits the kind %s (error: %v)", kind, err)
		}
	}
}
