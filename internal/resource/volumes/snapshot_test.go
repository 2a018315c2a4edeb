package volumes

import (
	"fmt"
	"testing"

	"connectrpc.com/connect"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestTooManySnapshots(t *testing.T) {
	st := resourcetest.NewState("a")
	v := &catalogv1.Volume{Meta: &argonv1.Meta{Name: "db"}, Epoch: 1, DesiredReplicas: 1, Replicas: []*argonv1.Replica{{ServerId: "a", State: resourcetest.InSync}}}
	for i := range MaxSnapshots {
		resourcetest.WantError(t, CheckSnapshotPossible(st, v, "next"), 0, "")
		v.Snapshots = append(v.Snapshots, &argonv1.Snapshot{Name: fmt.Sprint(i)})
	}
	resourcetest.WantError(t, CheckSnapshotPossible(st, v, "next"), connect.CodeResourceExhausted, "remove some")
}
