package volumes

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestIsRemoved(t *testing.T) {
	st := resourcetest.NewState("a")
	st.Volumes.Put("half", &catalogv1.Volume{Replicas: []*argonv1.Replica{{ServerId: "a", State: argonv1.ReplicaState_REPLICA_STATE_REMOVING}, {ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_REMOVING}}})
	st.Volumes.Put("rest", &catalogv1.Volume{Replicas: []*argonv1.Replica{{ServerId: "b", State: argonv1.ReplicaState_REPLICA_STATE_REMOVING}}})
	st.Volumes.Put("new", &catalogv1.Volume{Replicas: []*argonv1.Replica{{ServerId: "b", State: resourcetest.InSync}}})
	st.Volumes.Put("empty", &catalogv1.Volume{})
	for id, want := range map[string]bool{"none": true, "half": false, "rest": true, "new": false, "empty": false} {
		if got := IsRemoved(st, id); got != want {
			t.Errorf("IsRemoved(%s) = %v", id, got)
		}
	}
}
