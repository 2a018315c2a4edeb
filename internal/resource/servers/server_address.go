package servers

import (
	"cmp"
	"context"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// SetServer changes a server's labels, address or data address. An address change is forwarded to
// the affected server. That server updates its own record after it has switched to the new address.
func (s Service) SetServer(ctx context.Context, req *argonv1.SetServerRequest) (*argonv1.SetServerResponse, error) {
	name, address := req.GetName(), req.GetAddress()
	labels := len(req.GetLabels())+len(req.GetRemoveLabels()) > 0
	if labels && address+req.GetDataAddress() == "" {
		view, err := s.changeServer(ctx, resource.AnyRevision(name), "", "", func(_ *catalog.State, server *argonv1.Server) error {
			return resource.SetLabels("server", server.GetMeta(), req.GetLabels(), req.GetRemoveLabels())
		})
		if err != nil {
			return nil, err
		}
		return &argonv1.SetServerResponse{Server: view}, nil
	}
	if labels || (address == "") == (req.GetDataAddress() == "") {
		return nil, resource.Invalidf("server %s: specify exactly one of address, data address or labels", name)
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	server, ok := resource.ByName(&st.Servers, name)
	if !ok {
		return nil, resource.NotFound("server", name)
	}
	if ip := st.Cluster.GetSettings().GetConsoleIp(); record.SameAddress(ip, cmp.Or(address, req.GetDataAddress())) {
		return nil, resource.Errorf(resource.ReasonInUse, "server %s: address %s is the console IP: choose another address", name, ip)
	}
	id := server.GetMeta().GetId()
	if fixed := driver.Deployed(st).FixedAddress(id); fixed != "" && address != "" && address != fixed {
		return nil, resource.Errorf(resource.ReasonInUse, "%s runs a Ceph monitor, whose address cannot change", subject(name)).
			Suggest(resource.Remedy(resource.ActionEvacuate, "server", name))
	}
	if id == s.Env.ServerID {
		if err := s.changeLocalAddress(ctx, req); err != nil {
			return nil, resource.Errorf(resource.ReasonUnsuitable, "%s: %w", subject(name), err)
		}
		return &argonv1.SetServerResponse{Server: apiview.Server(st, server)}, nil
	}
	if resource.IsForwarded(ctx) {
		return nil, resource.Errorf(resource.ReasonUnsuitable,
			"the request for %s was forwarded to the wrong server: try again", subject(name))
	}
	if !placement.Alive(st, id) && address == "" {
		return nil, resource.Errorf(resource.ReasonServerDown, "%s is not responding: start it first", subject(name))
	}
	if !placement.Alive(st, id) {
		return nil, resource.Errorf(resource.ReasonServerDown,
			"%s does not respond at %s; if it has moved to the new address, start it with --address %s",
			subject(name), server.GetAddress(), address).
			Suggest(resource.RemedyWith(resource.ActionMeet, "server", name, address))
	}
	servers, err := s.Env.Peers.Servers(id)
	if err != nil {
		return nil, err
	}
	return servers.SetServer(ctx, req)
}

func (s Service) changeLocalAddress(ctx context.Context, req *argonv1.SetServerRequest) error {
	switch data := req.GetDataAddress(); data {
	case "":
		return s.Local.Readdress(ctx, req.GetAddress())
	case "none":
		return s.Local.SetDataAddress(ctx, "")
	default:
		return s.Local.SetDataAddress(ctx, data)
	}
}

// DiscoverServers contacts the servers at the given addresses. It works without a catalog.
func (s Host) DiscoverServers(ctx context.Context, req *argonv1.DiscoverServersRequest) (*argonv1.DiscoverServersResponse, error) {
	if len(req.GetAddresses()) == 0 {
		return nil, resource.Invalidf("the address of another server in the cluster is required")
	}
	met, err := s.Local.Meet(ctx, req.GetAddresses())
	if err != nil {
		return nil, resource.Errorf(resource.ReasonUnavailable, "%w", err)
	}
	return &argonv1.DiscoverServersResponse{Discovered: met}, nil
}

// Introduce accepts the endpoint that the calling server announces, and returns the known endpoints
// of other servers. It works without a catalog.
func (s Host) Introduce(ctx context.Context, req *peerv1.IntroduceRequest) (*peerv1.IntroduceResponse, error) {
	res, err := s.Local.Introduce(resource.CallerFrom(ctx), req)
	if err != nil {
		return nil, resource.Errorf(resource.ReasonNotAllowed, "%w", err)
	}
	return res, nil
}
