package catalog

// Interest selects the catalog changes that are relevant to one server's reconcilers. With it, a
// server that holds the full catalog does no work for changes that affect only other servers. It is
// not safe for concurrent use.
type Interest struct {
	serverID string
	scope    serverScope
}

// NewInterest returns an Interest whose first call to Concerned reports true.
func NewInterest(serverID string) *Interest { return &Interest{serverID: serverID} }

// Concerned reports whether the changes that produced st are relevant to the server. A change is
// relevant if it affects the cluster settings, a lease, or a record that the server's workloads or
// storage depend on. Those records are called the server's scope.
//
// The cost is linear in the number of changes. If the changes affect the scope, the cost is also
// linear in the size of the scope.
func (i *Interest) Concerned(st *State, changes Changes) bool {
	if i.scope.st == nil || changes.All || i.scope.changedBy(st, changes) {
		i.scope = computeScope(st, i.serverID, nil)
		return true
	}
	for r := range changes.Refs {
		if r.Kind == KindCluster || r.Kind == KindFull || r.Kind == KindLease {
			return true
		}
	}
	return false
}
