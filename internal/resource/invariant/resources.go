package invariant

import (
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file compares the records with the resources that are held for them elsewhere.

// checkClaims compares the names and addresses that the records use with their reservations.
func checkClaims(r *report, s Snapshot) {
	about := func(key string) subject { return r.about(s.State, "reservation", &argonv1.Meta{Name: key}) }
	claims := s.State.Claims()
	for key, ids := range claims {
		for _, id := range ids {
			if s.Reservations[key] != id {
				about(key).add(Violation, Claim, "is used by record %s, which does not hold it", id)
			}
		}
	}
	for key, id := range s.Reservations {
		about(key).ownedBy("its use by record", id, slices.Contains(claims[key], id))
	}
}

// checkHost finds the resources that a server holds although no record needs them.
func (snapshot Snapshot) checkHost(s subject, server *argonv1.Server) {
	id := server.GetMeta().GetId()
	resources, responded := snapshot.Hosts[id]
	if !responded {
		s.add(Warning, Leak, "was not checked, because it does not respond")
	}
	assigned := map[string]bool{}
	for _, m := range slices.AppendSeq(slices.Collect(s.st.MachinesOn(id)), s.st.MachinesFrom(id)) {
		assigned[m.GetMeta().GetId()] = true
	}
	for _, r := range resources {
		switch owner := r.GetOwnerId(); r.GetType() {
		case peerv1.HostResourceType_HOST_RESOURCE_TYPE_REPLICA:
			// A server keeps unknown replicas on purpose, because the catalog may be older (D3).
			if !hasReplica(s.st.Volumes.Get(owner), r.GetReplicaId(), id) {
				s.add(Warning, Leak, "stores replica %d of volume %.26s, which has no record", r.GetReplicaId(), owner)
			}
		case peerv1.HostResourceType_HOST_RESOURCE_TYPE_SOCKET:
			if !s.st.Machines.Has(owner) && !s.st.Volumes.Has(owner) {
				s.add(Violation, Leak, "has a socket of the removed workload or volume %.26s", owner)
			}
		default:
			if what := record.FormatEnum(r.GetType()); !assigned[owner] {
				s.add(Violation, Leak, "has a %s of workload %.26s, which is not assigned to it", what, owner)
			}
		}
	}
}

func hasReplica(v *catalogv1.Volume, replicaID uint32, serverID string) bool {
	return slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
		return r.GetId() == replicaID && r.GetServerId() == serverID
	})
}
