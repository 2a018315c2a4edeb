package replica

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// A server may fail to find a disk that its record lists, for example after a restore. The
// resulting event must not tell the operator to physically remove the disk, unless the disk is
// known to be empty.
func TestMissingDiskIsNotRetired(t *testing.T) {
	for name, c := range map[string]struct {
		leaving, replica bool
		unrecorded       int
		says             string
	}{
		"has a replica":              {replica: true, says: "not found"},
		"empty":                      {says: "not found"},
		"removed, with a replica":    {leaving: true, replica: true, says: "not found"},
		"removed and empty":          {leaving: true, says: "can be pulled"},
		"removed, with unknown data": {leaving: true, unrecorded: 1, says: "keep it"},
	} {
		st := catalog.NewState()
		was := &argonv1.Server{Meta: &argonv1.Meta{Id: "a"}, Roles: record.AllRoles(), Disks: []*argonv1.Disk{{}, {Name: "d1", Leaving: c.leaving}}}
		if c.replica {
			st.Volumes.Put("v", &catalogv1.Volume{Meta: &argonv1.Meta{Id: "v"}, Replicas: []*argonv1.Replica{{Id: 1, ServerId: "a", Disk: "d1"}}})
		}
		is := &argonv1.Server{Meta: was.GetMeta(), Roles: record.AllRoles(), Disks: withObserved(st, was, []*argonv1.Disk{{}}, time.Time{})}
		if events := diskEvents(was, is, map[string]int{"d1": c.unrecorded}); len(events) != 1 || !strings.Contains(events[0].GetMessage(), c.says) {
			t.Errorf("%s: events %v, want one containing %q", name, events, c.says)
		}
	}
}
