package rpc

import (
	"context"
	"net/http"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file restricts each confined server to the objects that are assigned to it
// (docs/decisions/0053 and 0067). A confined server is a server without the vote role. A
// compromised server can claim to forward a call for any API user, so a forwarded call has no more
// rights than the forwarding server.

// checkServer returns an error unless the server that makes or forwards a call is permitted to do
// so.
func checkServer(st *catalog.State, c resource.Caller, perm *argonv1.Permission) error {
	from := c.Server()
	if !stillKnown(st, *from) {
		return errRemovedServer(from.ID)
	}
	s := st.Servers.Get(from.ID)
	// A confined server must not relay logins: it would see the passwords, and could forge the source
	// addresses by which attempts are limited.
	if !record.Confined(s) || perm.GetAudience() == argonv1.Audience_AUDIENCE_ANYONE && perm.GetResource() != "session" {
		return nil
	}
	allowed := perm.GetConfined() == argonv1.ConfinedAccess_CONFINED_ACCESS_FILTERED ||
		perm.GetConfined() == argonv1.ConfinedAccess_CONFINED_ACCESS_ASSIGNED
	if allowed && (c.By == nil || perm.GetVerb() == argonv1.Verb_VERB_READ) {
		return nil
	}
	return resource.Errorf(resource.ReasonNotAllowed,
		"server %s never votes, so it can only show its own machines and volumes: run the command on %s",
		s.GetMeta().GetName(), resource.VoterNames(st))
}

func errRemovedServer(id string) error {
	return resource.Errorf(resource.ReasonNotAllowed, "%s is not part of this cluster any more", resource.Object{Kind: "server", Name: id})
}

// objectOf returns the object that a request refers to. The RPC's permission declares which request
// field holds the object's name.
func objectOf(perm *argonv1.Permission, request any) resource.ObjectRef {
	ref := resource.ObjectRef{Kind: perm.GetResource(), IsName: perm.GetNameField() != ""}
	if m, ok := request.(proto.Message); ok {
		fields := m.ProtoReflect().Descriptor().Fields()
		if f := fields.ByName(protoreflect.Name(perm.GetNameField() + perm.GetIdField())); f != nil {
			ref.Key = m.ProtoReflect().Get(f).String()
		}
	}
	return ref
}

// authorizeObject rejects a confined server's request for an object that is not assigned to it.
// The error is the same whether or not the object exists.
func (a *API) authorizeObject(ctx context.Context, procedure string, request any) error {
	perm := permissionOf(procedure)
	if perm.GetConfined() != argonv1.ConfinedAccess_CONFINED_ACCESS_ASSIGNED || resource.CallerFrom(ctx).Server() == nil {
		return nil
	}
	env, err := a.env()
	if err != nil {
		return err
	}
	ref := objectOf(perm, request)
	if resource.CallerScope(ctx, env.CachedState(ctx)).Has(ref) {
		return nil
	}
	st, err := env.CurrentState(ctx) // the assignment may be newer than the view
	if err != nil {
		return err
	}
	s := resource.CallerScope(ctx, st)
	switch {
	case s.Has(ref):
		return nil
	case st.ScopeServerID != "" && procedure == peerv1connect.PeerServiceFetchImageProcedure:
		// This server holds only part of the catalog, and that part does not include the calling
		// server's containers. Ask a voter, which holds the whole catalog.
		voter := peerv1connect.NewPeerServiceClient(&http.Client{Transport: anyVoter{env.View, a.local.Peers()}}, "https://voter")
		_, err := voter.CheckImageAccess(ctx, &peerv1.CheckImageAccessRequest{Id: ref.Key, ServerId: s.ConfinedTo})
		return err
	}
	return s.ErrNotAssigned(ref)
}
