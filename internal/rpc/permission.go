package rpc

import (
	"cmp"
	"context"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file enforces the permission that each RPC declares in its proto (docs/decisions/0067).

// methodOf returns the method that is served at a URL path, or nil.
func methodOf(procedure string) protoreflect.MethodDescriptor {
	service, method, _ := strings.Cut(strings.TrimPrefix(procedure, "/"), "/")
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service))
	if s, ok := found.(protoreflect.ServiceDescriptor); ok {
		return s.Methods().ByName(protoreflect.Name(method))
	}
	return nil
}

// permissionOf returns the permission that an RPC declares in its proto definition. It returns nil
// if the declaration is missing or incomplete.
func permissionOf(procedure string) *argonv1.Permission {
	if procedure == metricsPath {
		return &argonv1.Permission{
			Resource: "metrics", Verb: argonv1.Verb_VERB_READ, Audience: argonv1.Audience_AUDIENCE_USERS,
			Scope: argonv1.AccessScope_ACCESS_SCOPE_CLUSTER, Role: authz.Viewer,
		}
	}
	method := methodOf(procedure)
	if method == nil {
		return nil
	}
	perm, _ := proto.GetExtension(method.Options(), argonv1.E_Permission).(*argonv1.Permission)
	if perm.GetResource() == "" || perm.GetVerb() == argonv1.Verb_VERB_UNSPECIFIED ||
		perm.GetAudience() == argonv1.Audience_AUDIENCE_UNSPECIFIED {
		return nil
	}
	return perm
}

// permissionFor is like permissionOf. For a standard method, it returns the permission of the kind in the request.
// The handlers reject unknown kinds.
func permissionFor(procedure string, request any) *argonv1.Permission {
	return schema.Permission(permissionOf(procedure), request)
}

// authorizeRequest makes the checks that depend on the content of a request. It follows authorize.
func (a *API) authorizeRequest(ctx context.Context, procedure string, request any) error {
	perm := permissionFor(procedure, request)
	if !perm.GetPerKind() {
		return a.authorizeObject(ctx, procedure, request)
	}
	return a.confirmDenial(ctx, func(_ *resource.Env, st *catalog.State) error {
		if c := resource.CallerFrom(ctx); c.Server() != nil {
			if err := checkServer(st, c, perm); err != nil || c.Kind == resource.Server {
				return err
			}
		}
		return cmp.Or(checkRole(ctx, st, perm), checkProject(st, perm))
	})
}

// actsOnProject reports whether an RPC acts on the objects of exactly one project.
func actsOnProject(perm *argonv1.Permission) bool {
	return perm.GetScope() == argonv1.AccessScope_ACCESS_SCOPE_PROJECT || perm.GetScope() == argonv1.AccessScope_ACCESS_SCOPE_HOST
}

// takesProject reports whether an RPC acts on a project, or can be filtered by one.
func takesProject(perm *argonv1.Permission) bool {
	return actsOnProject(perm) || perm.GetScope() == argonv1.AccessScope_ACCESS_SCOPE_ANY_PROJECT
}

// authorize returns an error unless the caller may call the procedure. Access to the specific
// object is checked later by authorizeRequest, once the request has been read.
func (a *API) authorize(ctx context.Context, procedure string) error {
	c, perm := resource.CallerFrom(ctx), permissionOf(procedure)
	switch {
	case perm == nil:
		return resource.Errorf(resource.ReasonNotAllowed, "RPC %.100q is denied because it declares no permission", procedure)
	case procedure == peerv1connect.PeerServiceIntroduceProcedure:
		return a.authorizeIntroduction(c) // must work without the catalog
	}
	if err := checkAudience(c, perm); err != nil {
		return err
	}
	_, namesProject := resource.RequestedProject(ctx)
	if c.By == nil && (perm.GetAudience() == argonv1.Audience_AUDIENCE_ANYONE || c.Kind == resource.Admin && !namesProject) {
		return nil // The handler verifies the credential in the request, and the admin socket always works.
	}
	if a.local.Env() == nil && c.Kind != resource.Server && c.By == nil && worksWithoutCatalog(c, procedure) {
		return nil
	}
	return a.confirmDenial(ctx, func(env *resource.Env, st *catalog.State) error {
		if c.Server() != nil {
			if err := checkServer(st, c, perm); err != nil || c.Kind == resource.Server ||
				perm.GetAudience() == argonv1.Audience_AUDIENCE_ANYONE {
				return err
			}
		}
		return cmp.Or(checkCredential(st, c, env.Now()), checkRole(ctx, st, perm), checkProject(st, perm))
	})
}

// worksWithoutCatalog reports whether a call is allowed while this server is waiting for a quorum
// and knows no roles. Its status and metrics say nothing about any project then.
func worksWithoutCatalog(c resource.Caller, procedure string) bool {
	return c.Kind == resource.Admin || procedure == argonv1connect.ClusterServiceStatusProcedure || procedure == metricsPath
}

// confirmDenial runs a check on the cached catalog. The cache may not yet have a new server, session
// or role, so a denial is confirmed against the current catalog.
func (a *API) confirmDenial(ctx context.Context, check func(*resource.Env, *catalog.State) error) error {
	env, err := a.env()
	if err != nil || check(env, env.CachedState(ctx)) == nil {
		return err
	}
	st, err := env.CurrentState(ctx)
	if err != nil {
		return err
	}
	return check(env, st)
}

// checkAudience returns an error unless the permission grants access to this kind of caller, such
// as an administrator, an API client or a server.
func checkAudience(c resource.Caller, perm *argonv1.Permission) error {
	switch audience := perm.GetAudience(); {
	case audience == argonv1.Audience_AUDIENCE_ANYONE:
		return nil
	case audience == argonv1.Audience_AUDIENCE_ADMIN_SOCKET && (c.Kind != resource.Admin || c.By != nil):
		return resource.Errorf(resource.ReasonNotAllowed,
			"this call is accepted only on the server's own unix socket: run the command on that server")
	case c.Kind == resource.Anonymous || c.Kind > resource.Bearer:
		return errNoCertificate()
	case audience == argonv1.Audience_AUDIENCE_SERVERS && (c.Kind != resource.Server || c.By != nil):
		return resource.Errorf(resource.ReasonNotAllowed, "only servers of the cluster may make this call")
	case c.Kind == resource.Monitor && perm.GetResource() != "metrics":
		return resource.Errorf(resource.ReasonNotAllowed, "the certificate of %s is valid only for %s", c.ID, metricsPath)
	}
	return nil
}

// authorizeIntroduction authorizes the Introduce RPC, with which servers exchange their addresses.
// It allows the call even while the catalog is unreadable, because servers need the RPC in exactly
// that situation. It rejects a server that is known to have been removed.
func (a *API) authorizeIntroduction(c resource.Caller) error {
	if c.Kind != resource.Server || c.By != nil {
		return resource.Errorf(resource.ReasonNotAllowed, "only servers may call the Introduce RPC")
	}
	if env := a.local.Env(); env != nil {
		if st := env.View.State(); st != nil && !stillKnown(st, c) {
			return errRemovedServer(c.ID)
		}
	}
	return nil
}

// checkCredential returns an error unless the caller's certificate or token, and its user, are still
// valid.
func checkCredential(st *catalog.State, c resource.Caller, now time.Time) error {
	active := authz.Active(st, resource.UserOf(st, c))
	switch c.Kind {
	case resource.Bearer:
		if r := st.Credentials.Get(c.ID); !active || authn.Expired(r, now) ||
			r.GetType() == argonv1.CredentialType_CREDENTIAL_TYPE_LOGIN_LINK {
			return resource.Errorf(resource.ReasonBadCredential, "the session or API token has expired or was revoked").
				Suggest(resource.Remedy(resource.ActionLogIn, "session", ""))
		}
	case resource.Client, resource.Monitor:
		// Only the record says whose certificate this is, so a certificate without one is refused.
		if r := st.Clients.Get(c.Serial); r == nil || r.GetRevoked() != nil {
			return resource.Errorf(resource.ReasonNotAllowed, "the certificate of client %s was revoked", c.ID).
				Suggest(resource.Remedy(resource.ActionCreate, "client", ""))
		} else if r.GetUserId() != "" && !active {
			return resource.Errorf(resource.ReasonNotAllowed, "user %s is disabled", r.GetUser())
		}
		if !c.Expires.IsZero() && now.After(c.Expires) { // The connection may be older than that.
			return resource.Errorf(resource.ReasonNotAllowed, "the certificate of client %s has expired", c.ID).
				Suggest(resource.Remedy(resource.ActionCreate, "client", ""))
		}
	}
	return nil
}

// checkRole returns an error unless the caller has the role that an RPC requires. The error is the
// same whether or not the project exists.
func checkRole(ctx context.Context, st *catalog.State, perm *argonv1.Permission) error {
	c, rights := resource.CallerFrom(ctx), resource.RightsOf(ctx, st)
	if c.Kind == resource.Monitor || rights.Permits(perm, st.Project()) { // checkAudience limits a monitor.
		return nil
	}
	who, role := resource.CallerName(st, "", c), record.FormatEnum(perm.GetRole())
	switch {
	case rights.Highest() == authz.None:
		return resource.Errorf(resource.ReasonNotAllowed, "%s has no role yet: ask an admin to grant one", who)
	case perm.GetScope() == argonv1.AccessScope_ACCESS_SCOPE_PROJECT:
		return resource.Errorf(resource.ReasonNotAllowed, "%s needs the %s role in project %s",
			who, role, record.ProjectName(st.Project())).
			Suggest(resource.Remedy(resource.ActionList, catalog.KindProject, ""))
	case perm.GetScope() == argonv1.AccessScope_ACCESS_SCOPE_ANY_PROJECT:
		return resource.Errorf(resource.ReasonNotAllowed, "%s needs the %s role", who, role)
	}
	return resource.Errorf(resource.ReasonNotAllowed, "%s needs the %s role for the whole cluster", who, role)
}

// checkProject returns an error if the project of a call does not exist. A server that holds only
// part of the catalog has no projects, and leaves the check to the voter.
func checkProject(st *catalog.State, perm *argonv1.Permission) error {
	if actsOnProject(perm) && st.ScopeServerID == "" && st.ProjectByKey(st.Project()) == nil {
		return resource.NotFound(catalog.KindProject, st.Project())
	}
	return nil
}
