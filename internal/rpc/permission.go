package rpc

import (
	"context"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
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
		return &argonv1.Permission{Resource: "metrics", Verb: argonv1.Verb_VERB_READ, Audience: argonv1.Audience_AUDIENCE_USERS}
	}
	method := methodOf(procedure)
	if method == nil {
		return nil
	}
	perm, _ := proto.GetExtension(method.Options(), argonv1.E_Permission).(*argonv1.Permission)
	if perm.GetResource() == "" || perm.GetVerb() == argonv1.Verb_VERB_UNSPECIFIED || perm.GetAudience() == argonv1.Audience_AUDIENCE_UNSPECIFIED {
		return nil
	}
	return perm
}

// audited reports whether calls to a procedure by an administrator or API client are recorded in
// the audit log.
func audited(procedure string) bool {
	verb := permissionOf(procedure).GetVerb()
	return verb != argonv1.Verb_VERB_READ && verb != argonv1.Verb_VERB_READ_LOGS
}

// authorize returns an error unless the caller may call the procedure. Access to the specific
// object is checked later by authorizeObject, once the request has been read.
func (a *API) authorize(ctx context.Context, procedure string) error {
	c, perm := ops.CallerFrom(ctx), permissionOf(procedure)
	switch {
	case perm == nil:
		return ops.Errorf(ops.ReasonNotAllowed, "RPC %.100q is denied because it declares no permission", procedure)
	case procedure == argonv1connect.ServerServiceIntroduceProcedure:
		return a.authorizeIntroduction(c) // must work without the catalog
	}
	if err := checkAudience(c, perm); err != nil {
		return err
	}
	if perm.GetAudience() == argonv1.Audience_AUDIENCE_ANYONE && c.By == nil {
		return nil // the handler verifies the credential in the request
	}
	if c.Server() != nil {
		if err := a.authorizeServer(ctx, c, perm); err != nil {
			return err
		}
	}
	if c.Kind == ops.Client || c.Kind == ops.Monitor {
		return a.checkClientNotRevoked(ctx, c)
	}
	return nil
}

// checkAudience returns an error unless the permission grants access to this kind of caller, such
// as an administrator, an API client or a server.
func checkAudience(c ops.Caller, perm *argonv1.Permission) error {
	switch audience := perm.GetAudience(); {
	case audience == argonv1.Audience_AUDIENCE_ANYONE:
		return nil
	case audience == argonv1.Audience_AUDIENCE_ADMIN_SOCKET && (c.Kind != ops.Admin || c.By != nil):
		return ops.Errorf(ops.ReasonNotAllowed, "this call is accepted only on the server's own unix socket: run the command on that server")
	case c.Kind == ops.Anonymous || c.Kind > ops.Server:
		return errNoCertificate()
	case audience == argonv1.Audience_AUDIENCE_SERVERS && (c.Kind != ops.Server || c.By != nil):
		return ops.Errorf(ops.ReasonNotAllowed, "only servers of the cluster may make this call")
	case c.Kind == ops.Monitor && perm.GetResource() != "metrics":
		return ops.Errorf(ops.ReasonNotAllowed, "the certificate of %s is valid only for %s", c.ID, metricsPath)
	}
	return nil
}

// authorizeServer checks that the server that makes or forwards a call is allowed to do so. The
// cached copy of the catalog may not yet show that a server has joined or has been given the vote
// role, so a denial is confirmed against the current catalog.
func (a *API) authorizeServer(ctx context.Context, c ops.Caller, perm *argonv1.Permission) error {
	p, err := a.parts()
	if err != nil {
		return err
	}
	if checkServer(p.View.State(), c, perm) == nil {
		return nil
	}
	st, err := p.CurrentState(ctx)
	if err != nil {
		return err
	}
	return checkServer(st, c, perm)
}

// authorizeIntroduction authorizes the Introduce RPC, with which servers exchange their addresses.
// It allows the call even while the catalog is unreadable, because servers need the RPC in exactly
// that situation. It rejects a server that is known to have been removed.
func (a *API) authorizeIntroduction(c ops.Caller) error {
	if c.Kind != ops.Server || c.By != nil {
		return ops.Errorf(ops.ReasonNotAllowed, "only servers may call the Introduce RPC")
	}
	if p := a.local.Parts(); p != nil {
		if st := p.View.State(); st != nil && !stillKnown(st, c) {
			return errRemovedServer(c.ID)
		}
	}
	return nil
}

// checkClientNotRevoked rejects revoked client certificates. If a valid certificate has no record,
// it is recorded now so that it can be listed and revoked.
func (a *API) checkClientNotRevoked(ctx context.Context, c ops.Caller) error {
	p := a.local.Parts()
	if p == nil {
		return nil // there is no cluster to access yet
	}
	rec := p.View.State().Clients.Get(c.Serial)
	if rec.GetRevoked() != nil {
		return errRevoked(c)
	}
	// Do not create a catalog record for the client certificate of a forwarded call, because the
	// forwarding server could invent any number of clients.
	if rec == nil && c.By == nil {
		a.recordClient(ctx, p, c)
	}
	return nil
}

func errRevoked(c ops.Caller) error {
	return ops.Errorf(ops.ReasonNotAllowed, "the certificate of client %s was revoked", c.ID).
		Suggest(ops.Remedy(ops.ActionCreate, "client", ""))
}

// recordClient records a client certificate. A failure is only logged, and the next call retries.
func (a *API) recordClient(ctx context.Context, p *ops.Parts, c ops.Caller) {
	bounded, cancel := context.WithTimeout(ctx, ops.CatalogTimeout)
	defer cancel()
	err := p.Store.Clients.Create(bounded, &argonv1.ClientCertificate{
		Serial: c.Serial, Client: c.ID, Created: timestamppb.New(p.Now()), Expires: timestamppb.New(c.Expires),
		MetricsOnly: c.Kind == ops.Monitor,
	})
	if err != nil && !errors.Is(err, catalog.ErrExists) {
		a.log.Warn("failed to save client certificate in the catalog", "client", c.ID, "err", err)
	}
}
