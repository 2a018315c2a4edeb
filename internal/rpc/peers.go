package rpc

import (
	"context"
	"net/http"
	"net/url"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
)

// forwarded is the header that marks a call as forwarded. Its value is the forwarding server's ID.
const forwarded = "Argon-Forwarded"

// Peers reaches the API of other servers.
type Peers interface {
	Machines(serverID string) (argonv1connect.MachineServiceClient, error)
	Apps(serverID string) (argonv1connect.AppServiceClient, error)
	Volumes(serverID string) (argonv1connect.VolumeServiceClient, error)
	Servers(serverID string) (argonv1connect.ServerServiceClient, error)
	Images(serverID string) (argonv1connect.ImageServiceClient, error)
	Backups(serverID string) (argonv1connect.BackupServiceClient, error)
	// API returns the base URL of a server's API and the transport to reach it, for arbitrary
	// calls.
	API(serverID string) (base *url.URL, transport http.RoundTripper, err error)
}

// ForwardTo returns a resource.Peers that forwards operations to other servers. The second argument is
// the ID of the forwarding server.
func ForwardTo(peers Peers, self string) resource.Peers { return peerClient{peers, self} }

// peerClient implements resource.Peers with Connect clients.
type peerClient struct {
	peers Peers
	self  string
}

func (p peerClient) Machines(serverID string) (resource.MachinePeer, error) {
	client, err := p.peers.Machines(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteMachines{p.self, client}, nil
}

func (p peerClient) Apps(serverID string) (resource.AppPeer, error) {
	client, err := p.peers.Apps(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteApps{p.self, client}, nil
}

func (p peerClient) Volumes(serverID string) (resource.VolumePeer, error) {
	client, err := p.peers.Volumes(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteVolumes{p.self, client}, nil
}

func (p peerClient) Servers(serverID string) (resource.ServerPeer, error) {
	client, err := p.peers.Servers(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteServers{p.self, client}, nil
}

func (p peerClient) Images(serverID string) (resource.ImagePeer, error) {
	client, err := p.peers.Images(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteImages{p.self, client}, nil
}

func (p peerClient) Backups(serverID string) (resource.BackupPeer, error) {
	client, err := p.peers.Backups(serverID)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteBackups{p.self, client}, nil
}

// remoteBackups implements resource.BackupPeer.
type remoteBackups struct {
	self   string
	client argonv1connect.BackupServiceClient
}

func (r remoteBackups) MapSnapshot(ctx context.Context, req *argonv1.MapSnapshotRequest) (*argonv1.MapSnapshotResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.MapSnapshot)
}

func (r remoteBackups) ReadSnapshot(ctx context.Context, req *argonv1.ReadSnapshotRequest) (*argonv1.ReadSnapshotResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.ReadSnapshot)
}

func (r remoteBackups) MapRestore(ctx context.Context, req *argonv1.MapRestoreRequest) (*argonv1.MapRestoreResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.MapRestore)
}

func (r remoteBackups) ReadRestore(ctx context.Context, req *argonv1.ReadRestoreRequest) (*argonv1.ReadRestoreResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.ReadRestore)
}

// remoteMachines implements resource.MachinePeer.
type remoteMachines struct {
	self   string
	client argonv1connect.MachineServiceClient
}

func (r remoteMachines) Console(ctx context.Context) (resource.PeerStream[argonv1.ConsoleRequest, argonv1.ConsoleResponse], error) {
	return forwardBidiStream(ctx, r.self, r.client.Console)
}

func (r remoteMachines) Display(ctx context.Context) (resource.PeerStream[argonv1.DisplayRequest, argonv1.DisplayResponse], error) {
	return forwardBidiStream(ctx, r.self, r.client.Display)
}

func (r remoteMachines) Screenshot(
	ctx context.Context, req *argonv1.ScreenshotRequest,
) (resource.PeerResponses[argonv1.ScreenshotResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.Screenshot)
}

func (r remoteMachines) QuiesceMachine(
	ctx context.Context, req *argonv1.QuiesceMachineRequest,
) (resource.PeerResponses[argonv1.QuiesceMachineResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.QuiesceMachine)
}

func (r remoteMachines) ResetMachine(ctx context.Context, req *argonv1.ResetMachineRequest) (*argonv1.ResetMachineResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.ResetMachine)
}

func (r remoteMachines) ReadConsoleLog(ctx context.Context, req *argonv1.ReadConsoleLogRequest) (*argonv1.ReadConsoleLogResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.ReadConsoleLog)
}

// remoteApps implements resource.AppPeer.
type remoteApps struct {
	self   string
	client argonv1connect.AppServiceClient
}

func (r remoteApps) ExecInApp(ctx context.Context) (resource.PeerStream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse], error) {
	return forwardBidiStream(ctx, r.self, r.client.ExecInApp)
}

func (r remoteApps) ReadAppLog(
	ctx context.Context, req *argonv1.ReadAppLogRequest,
) (resource.PeerResponses[argonv1.ReadAppLogResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.ReadAppLog)
}

// remoteVolumes implements resource.VolumePeer.
type remoteVolumes struct {
	self   string
	client argonv1connect.VolumeServiceClient
}

func (r remoteVolumes) ExportVolume(
	ctx context.Context, req *argonv1.ExportVolumeRequest,
) (resource.PeerResponses[argonv1.ExportVolumeResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.ExportVolume)
}

// remoteServers implements resource.ServerPeer.
type remoteServers struct {
	self   string
	client argonv1connect.ServerServiceClient
}

func (r remoteServers) ReadLog(ctx context.Context, req *argonv1.ReadLogRequest) (resource.PeerResponses[argonv1.ReadLogResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.ReadLog)
}

func (r remoteServers) Diagnose(
	ctx context.Context, req *argonv1.DiagnoseRequest,
) (resource.PeerResponses[argonv1.DiagnoseResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.Diagnose)
}

func (r remoteServers) AddDisk(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.AddDisk)
}

func (r remoteServers) SetServer(ctx context.Context, req *argonv1.SetServerRequest) (*argonv1.SetServerResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.SetServer)
}

func (r remoteServers) FindRoute(ctx context.Context, req *argonv1.FindRouteRequest) (*argonv1.FindRouteResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.FindRoute)
}

func (r remoteServers) GetNicCounters(ctx context.Context, req *argonv1.GetNicCountersRequest) (*argonv1.GetNicCountersResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.GetNicCounters)
}

func (r remoteServers) GetHostResources(
	ctx context.Context, req *argonv1.GetHostResourcesRequest,
) (*argonv1.GetHostResourcesResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.GetHostResources)
}

// remoteImages implements resource.ImagePeer.
type remoteImages struct {
	self   string
	client argonv1connect.ImageServiceClient
}

func (r remoteImages) FetchImage(
	ctx context.Context, req *argonv1.FetchImageRequest,
) (resource.PeerResponses[argonv1.FetchImageResponse], error) {
	return forwardServerStream(ctx, r.self, req, r.client.FetchImage)
}

func (r remoteImages) CheckXenBoot(ctx context.Context, req *argonv1.CheckXenBootRequest) (*argonv1.CheckXenBootResponse, error) {
	return forwardUnary(ctx, r.self, req, r.client.CheckXenBoot)
}

// setForwarded marks a call as forwarded, and keeps the project and the pins of the original call.
func setForwarded(ctx context.Context, header http.Header, self string) {
	header.Set(forwarded, self)
	header.Set(client.ProjectHeader, resource.ProjectFrom(ctx))
	writePins(ctx, header)
}

// forwarding returns the context of a forwarded call.
func forwarding(ctx context.Context, self string) context.Context {
	ctx, call := connect.NewClientContext(ctx)
	setForwarded(ctx, call.RequestHeader(), self)
	return ctx
}

func forwardUnary[Req, Res any](ctx context.Context, self string, m *Req, call func(context.Context, *Req) (*Res, error)) (*Res, error) {
	res, err := call(forwarding(ctx, self), m)
	if err != nil {
		return nil, fromConnect(err)
	}
	return res, nil
}

func forwardServerStream[Req, Res any](
	ctx context.Context, self string, m *Req, call func(context.Context, *Req) (*connect.ServerStreamForClient[Res], error),
) (resource.PeerResponses[Res], error) {
	stream, err := call(forwarding(ctx, self), m)
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteResponses[Res]{stream}, nil
}

func forwardBidiStream[Req, Res any](
	ctx context.Context, self string, call func(context.Context) (*connect.BidiStreamForClientSimple[Req, Res], error),
) (resource.PeerStream[Req, Res], error) {
	stream, err := call(forwarding(ctx, self))
	if err != nil {
		return nil, fromConnect(err)
	}
	return remoteStream[Req, Res]{stream}, nil
}

// remoteResponses implements resource.PeerResponses.
type remoteResponses[Res any] struct {
	*connect.ServerStreamForClient[Res]
}

func (r remoteResponses[Res]) Err() error { return fromConnect(r.ServerStreamForClient.Err()) }

// remoteStream implements resource.PeerStream.
type remoteStream[Req, Res any] struct {
	*connect.BidiStreamForClientSimple[Req, Res]
}

func (r remoteStream[Req, Res]) Send(m *Req) error {
	return fromConnect(r.BidiStreamForClientSimple.Send(m))
}

func (r remoteStream[Req, Res]) Receive() (*Res, error) {
	m, err := r.BidiStreamForClientSimple.Receive()
	return m, fromConnect(err)
}
