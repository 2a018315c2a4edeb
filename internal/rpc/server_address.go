package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// SetServer changes a server's labels, or its address; that the server itself does, and
// says so in its record once it is there.
func (s serverService) SetServer(ctx context.Context, req *connect.Request[argonv1.SetServerRequest]) (*connect.Response[argonv1.SetServerResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	name, address := req.Msg.GetName(), req.Msg.GetAddress()
	if len(req.Msg.GetLabels())+len(req.Msg.GetRemoveLabels()) > 0 && address+req.Msg.GetDataAddress() == "" {
		view, err := s.changeServer(ctx, whatever(name), "", "", func(_ *catalog.State, server *argonv1.Server) error {
			return setLabels("server", server.GetMeta(), req.Msg.GetLabels(), req.Msg.GetRemoveLabels())
		})
		return answer(&argonv1.SetServerResponse{Server: view}, err)
	}
	if (address == "") == (req.Msg.GetDataAddress() == "") {
		return nil, invalid("server %s: give an address, a data address or labels, one at a time", name)
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	server, ok := byName(&st.Servers, name)
	if !ok {
		return nil, notFound("server", name)
	}
	id := server.GetMeta().GetId()
	if id == p.ServerID {
		if err := s.readdress(ctx, req.Msg); err != nil {
			return nil, failure(reasonUnsuitable, "%s: %w", resource{"server", name}, err)
		}
		return answer(&argonv1.SetServerResponse{Server: serverView(st, server)}, nil)
	}
	if req.Header().Get(forwarded) != "" {
		return nil, failure(reasonUnsuitable, "%s is another one than was asked: try again", resource{"server", name})
	}
	if !placement.Alive(st, id) && address == "" {
		return nil, failure(reasonServerDown, "%s does not answer: start it first", resource{"server", name})
	}
	if !placement.Alive(st, id) {
		return nil, failure(reasonServerDown, "%s does not answer at %s: start it with --address %s, or, if it runs there already, `argon server meet %s`", resource{"server", name}, server.GetAddress(), address, address)
	}
	servers, err := p.Peers.Servers(id)
	if err != nil {
		return nil, err
	}
	res, err := servers.SetServer(ctx, handedOn(p, req.Msg))
	if err != nil {
		return nil, err
	}
	return answer(res.Msg, nil)
}

// readdress changes an address of this server.
func (s serverService) readdress(ctx context.Context, req *argonv1.SetServerRequest) error {
	switch data := req.GetDataAddress(); data {
	case "":
		return s.local.Readdress(ctx, req.GetAddress())
	case "none":
		return s.local.SetDataAddress(ctx, "")
	default:
		return s.local.SetDataAddress(ctx, data)
	}
}

// DiscoverServers works without a catalog.
func (s serverService) DiscoverServers(ctx context.Context, req *connect.Request[argonv1.DiscoverServersRequest]) (*connect.Response[argonv1.DiscoverServersResponse], error) {
	if len(req.Msg.GetAddresses()) == 0 {
		return nil, invalid("give the address of another server of the cluster")
	}
	met, err := s.local.Meet(ctx, req.Msg.GetAddresses())
	if err != nil {
		return nil, failure(reasonUnavailable, "%w", err)
	}
	return answer(&argonv1.DiscoverServersResponse{Discovered: met}, nil)
}

// Introduce works without a catalog.
func (s serverService) Introduce(ctx context.Context, req *connect.Request[argonv1.IntroduceRequest]) (*connect.Response[argonv1.IntroduceResponse], error) {
	res, err := s.local.Introduce(callerOf(ctx), req.Msg)
	if err != nil {
		return nil, failure(reasonNotAllowed, "%w", err)
	}
	return answer(res, nil)
}

// mayIntroduce lets servers in, also while the catalog can't be read: that is what
// introductions are for. One that is known to be removed stays out.
func (a *API) mayIntroduce(c Caller) error {
	if c.Kind != Server || c.By != nil {
		return failure(reasonNotAllowed, "only servers introduce themselves")
	}
	if p := a.local.Parts(); p != nil {
		if st := p.View.State(); st != nil && !stillKnown(st, c) {
			return errRemovedServer(c.ID)
		}
	}
	return nil
}
