package volumes

import (
	"fmt"
	"strings"
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestChainOfClonesIsLimited(t *testing.T) {
	st := catalog.NewState()
	var base *argonv1.Base
	for depth := range maxCloneDepth + 1 {
		name := fmt.Sprint("v", depth)
		st.Volumes.Put(name, &catalogv1.Volume{
			Meta: &argonv1.Meta{Id: name, Name: name}, Base: base,
			Snapshots: []*argonv1.Snapshot{{Id: 1, Name: "s", State: argonv1.SnapshotState_SNAPSHOT_STATE_READY, ReplicaIds: []uint32{1}}},
		})
		source, err := baseOf(st, new(catalog.Store).Txn(), CreateOptions{Name: "clone", Parent: name, Snapshot: "s"})
		if refused := strings.Contains(fmt.Sprint(err), "flatten"); refused != (depth == maxCloneDepth) || err != nil && !refused {
			t.Fatalf("clone of a volume with %d ancestors: %v", depth, err)
		}
		base = source.base
	}
}
