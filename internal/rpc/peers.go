package rpc

import (
	"context"
	"net/http"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/resource"
)

// forwarded is the header that marks a call as forwarded. Its value is the forwarding server's ID.
const forwarded = "Argon-Forwarded"

// payerHeader names the user whose call has caused a forwarded call. The other server charges that user until its own handler has
// returned, which can be long after the user has canceled the call.
const payerHeader = "Argon-Payer"

// Peers reaches the API of other servers.
type Peers = peer.Directory

// ForwardTo returns a peer.Forwarder that forwards operations from the server with the ID self.
func ForwardTo(peers Peers, self string) peer.Forwarder { return forwarder{peers, self} }

// forwarder implements peer.Forwarder. As the interceptor of its clients, it marks their calls and converts their errors.
type forwarder struct {
	peers Peers
	self  string
}

func (f forwarder) Machines(serverID string) (argonv1connect.MachineServiceClient, error) {
	c, err := peer.Service(f.peers, serverID, argonv1connect.NewMachineServiceClient, f)
	return c, fromConnect(err)
}

func (f forwarder) Apps(serverID string) (argonv1connect.AppServiceClient, error) {
	c, err := peer.Service(f.peers, serverID, argonv1connect.NewAppServiceClient, f)
	return c, fromConnect(err)
}

func (f forwarder) Volumes(serverID string) (argonv1connect.VolumeServiceClient, error) {
	c, err := peer.Service(f.peers, serverID, argonv1connect.NewVolumeServiceClient, f)
	return c, fromConnect(err)
}

func (f forwarder) Servers(serverID string) (argonv1connect.ServerServiceClient, error) {
	c, err := peer.Service(f.peers, serverID, argonv1connect.NewServerServiceClient, f)
	return c, fromConnect(err)
}

func (f forwarder) Peer(serverID string) (peerv1connect.PeerServiceClient, error) {
	c, err := peer.Service(f.peers, serverID, peerv1connect.NewPeerServiceClient, f)
	return c, fromConnect(err)
}

// mark marks a call as forwarded, and keeps the project, the pins and the payer of the original call.
func (f forwarder) mark(ctx context.Context, header http.Header) {
	header.Set(forwarded, f.self)
	header.Set(client.ProjectHeader, resource.ProjectFrom(ctx))
	writePins(ctx, header)
	if b, ok := resource.BudgetOf(ctx).(*callBudget); ok {
		header.Set(payerHeader, b.payer)
	}
}

func (f forwarder) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		f.mark(ctx, req.Header())
		res, err := next(ctx, req)
		return res, fromConnect(err)
	}
}

func (f forwarder) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return func(ctx context.Context, spec connect.Spec) connect.StreamingClientConn {
		stream := next(ctx, spec)
		f.mark(ctx, stream.RequestHeader())
		return forwardedStream{stream}
	}
}

func (forwarder) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return next
}

type forwardedStream struct{ connect.StreamingClientConn }

func (s forwardedStream) Send(m any) error { return fromConnect(s.StreamingClientConn.Send(m)) }

func (s forwardedStream) Receive(m any) error { return fromConnect(s.StreamingClientConn.Receive(m)) }
