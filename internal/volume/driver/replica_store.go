package driver

import (
	"cmp"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	creating  = argonv1.ReplicaState_REPLICA_STATE_CREATING
	outOfSync = argonv1.ReplicaState_REPLICA_STATE_OUT_OF_SYNC
	removing  = argonv1.ReplicaState_REPLICA_STATE_REMOVING
)

// replicaStore is the driver of the stores that keep replicas on the cluster's servers: the mirror
// store and, if local is set, the local store.
type replicaStore struct{ local bool }

// Capabilities implements Driver.
func (s replicaStore) Capabilities() Capabilities {
	if s.local {
		return Capabilities{Local: true}
	}
	return Capabilities{
		Replication: true, Snapshots: true, Clones: true, Scrub: true, DataDisks: true, Generations: true, MasksErrors: true,
	}
}

// Description implements Driver.
func (s replicaStore) Description() Description {
	if s.local {
		return Description{
			Name:    LocalName,
			Summary: "local: no snapshots; the volume and its workload are tied to one server and are lost with it",
			Limits:  "supports neither replication nor snapshots",
		}
	}
	return Description{Name: MirrorName, Summary: "mirror"}
}

// alive reports whether a server holds its lease.
func alive(st *catalog.State, serverID string) bool { return st.Leases.Get(serverID) != nil }

// serverName returns a server's name, or its ID if the server is unknown.
func serverName(st *catalog.State, id string) string {
	return cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id)
}
