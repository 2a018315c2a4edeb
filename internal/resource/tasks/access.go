package tasks

import (
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Readable reports whether a caller with the given rights may read a task (A2).
func Readable(st *catalog.State, rights authz.Rights, t *argonv1.Task) bool {
	if rights.Cluster >= authz.Viewer {
		return true
	}
	key := t.GetMeta().GetProject()
	if !t.GetInProject() || rights.In(key) < authz.Viewer {
		return false
	}
	// A project does not inherit the tasks of a removed project that had the same name.
	p := st.ProjectByKey(key)
	return key == "" || p != nil && t.GetMeta().GetCreatedRevision() >= p.GetMeta().GetCreatedRevision()
}
