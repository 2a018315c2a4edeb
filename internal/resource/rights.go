package resource

import (
	"context"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file relates a call to its user, the user's roles, and the project in which the call acts.

type projectKey struct{}

// WithProject returns a context for an operation in the named project. An empty name means that the
// caller named none, and selects the default project.
func WithProject(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, projectKey{}, name)
}

// RequestedProject returns the key of the operation's project, and reports whether the caller named
// the project explicitly.
func RequestedProject(ctx context.Context) (key string, named bool) {
	name, _ := ctx.Value(projectKey{}).(string)
	return record.ProjectKey(name), name != ""
}

// ProjectFrom returns the key of the operation's project.
func ProjectFrom(ctx context.Context) string {
	key, _ := RequestedProject(ctx)
	return key
}

// UserOf returns the user to whom the caller's certificate or token belongs, or nil.
func UserOf(st *catalog.State, c Caller) *catalogv1.User {
	switch c.Kind {
	case Client:
		return st.Users.Get(st.Clients.Get(c.Serial).GetUserId())
	case Bearer:
		return st.Users.Get(st.Credentials.Get(c.ID).GetUserId())
	}
	return nil
}

// RightsOf returns the roles of the caller. The admin socket and servers act as cluster admins. The
// further limits on confined servers are described by Scope.
func RightsOf(ctx context.Context, st *catalog.State) authz.Rights {
	c := CallerFrom(ctx)
	if c.Kind == Admin || c.Kind == Server || c.Kind == Client && predatesUsers(st.Clients.Get(c.Serial)) {
		return authz.Rights{Cluster: authz.Admin}
	}
	return authz.Of(st, UserOf(st, c))
}

// predatesUsers reports whether a certificate was issued before Argon had users.
func predatesUsers(c *argonv1.ClientCertificate) bool { return c != nil && c.GetUserId() == "" }

// IsClusterAdmin reports whether the caller may do everything.
func IsClusterAdmin(ctx context.Context, st *catalog.State) bool {
	return RightsOf(ctx, st).Cluster == authz.Admin
}

// Describe returns the kind and name of a record for a message, as in "machine web". It hides the
// name of a record that belongs to another project.
func Describe(st *catalog.State, kind string, r record.Named) string {
	if !st.Owns(r) {
		return "another project"
	}
	return kind + " " + r.GetMeta().GetName()
}
