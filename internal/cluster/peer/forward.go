package peer

import (
	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
)

// Forwarder returns clients that forward API operations to other servers. The clients set the headers and convert the
// errors, so that their callers deal with no part of the transport.
type Forwarder interface {
	Machines(serverID string) (Machines, error)
	Apps(serverID string) (argonv1connect.AppServiceClient, error)
	Volumes(serverID string) (argonv1connect.VolumeServiceClient, error)
	Servers(serverID string) (argonv1connect.ServerServiceClient, error)
	Peer(serverID string) (Server, error)
}

type (
	// Server runs the operations that only servers call.
	Server = peerv1connect.PeerServiceClient
	// Machines runs machine operations on another server.
	Machines = argonv1connect.MachineServiceClient
	// Responses is the stream of responses to a forwarded operation.
	Responses[Res any] = *connect.ServerStreamForClient[Res]
	// Stream is the client side of a forwarded operation that has a stream in each direction.
	Stream[Req, Res any] = *connect.BidiStreamForClientSimple[Req, Res]
)
