package resource

import (
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Peers forwards operations to other servers. On the receiving server, [IsForwarded] reports true
// for such an operation.
type Peers interface {
	Machines(serverID string) (MachinePeer, error)
	Apps(serverID string) (AppPeer, error)
	Volumes(serverID string) (VolumePeer, error)
	Servers(serverID string) (ServerPeer, error)
	Images(serverID string) (ImagePeer, error)
	Backups(serverID string) (BackupPeer, error)
}

// MachinePeer runs machine operations on another server.
type MachinePeer interface {
	Console(ctx context.Context) (PeerStream[argonv1.ConsoleRequest, argonv1.ConsoleResponse], error)
	Display(ctx context.Context) (PeerStream[argonv1.DisplayRequest, argonv1.DisplayResponse], error)
	Screenshot(ctx context.Context, req *argonv1.ScreenshotRequest) (PeerResponses[argonv1.ScreenshotResponse], error)
	QuiesceMachine(ctx context.Context, req *argonv1.QuiesceMachineRequest) (PeerResponses[argonv1.QuiesceMachineResponse], error)
	ResetMachine(ctx context.Context, req *argonv1.ResetMachineRequest) (*argonv1.ResetMachineResponse, error)
	ReadConsoleLog(ctx context.Context, req *argonv1.ReadConsoleLogRequest) (*argonv1.ReadConsoleLogResponse, error)
}

// AppPeer runs app operations on another server.
type AppPeer interface {
	ExecInApp(ctx context.Context) (PeerStream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse], error)
	ReadAppLog(ctx context.Context, req *argonv1.ReadAppLogRequest) (PeerResponses[argonv1.ReadAppLogResponse], error)
}

// VolumePeer runs volume operations on another server.
type VolumePeer interface {
	ExportVolume(ctx context.Context, req *argonv1.ExportVolumeRequest) (PeerResponses[argonv1.ExportVolumeResponse], error)
}

// ServerPeer runs server operations on another server.
type ServerPeer interface {
	ReadLog(ctx context.Context, req *argonv1.ReadLogRequest) (PeerResponses[argonv1.ReadLogResponse], error)
	Diagnose(ctx context.Context, req *argonv1.DiagnoseRequest) (PeerResponses[argonv1.DiagnoseResponse], error)
	AddDisk(ctx context.Context, req *argonv1.AddDiskRequest) (*argonv1.AddDiskResponse, error)
	SetServer(ctx context.Context, req *argonv1.SetServerRequest) (*argonv1.SetServerResponse, error)
	GetHostResources(context.Context, *argonv1.GetHostResourcesRequest) (*argonv1.GetHostResourcesResponse, error)
	GetNicCounters(ctx context.Context, req *argonv1.GetNicCountersRequest) (*argonv1.GetNicCountersResponse, error)
	FindRoute(ctx context.Context, req *argonv1.FindRouteRequest) (*argonv1.FindRouteResponse, error)
}

// ImagePeer runs image operations on another server.
type ImagePeer interface {
	FetchImage(ctx context.Context, req *argonv1.FetchImageRequest) (PeerResponses[argonv1.FetchImageResponse], error)
	CheckXenBoot(ctx context.Context, req *argonv1.CheckXenBootRequest) (*argonv1.CheckXenBootResponse, error)
}

// BackupPeer reads the data of backups and restores through another server.
type BackupPeer interface {
	MapSnapshot(ctx context.Context, req *argonv1.MapSnapshotRequest) (*argonv1.MapSnapshotResponse, error)
	ReadSnapshot(ctx context.Context, req *argonv1.ReadSnapshotRequest) (*argonv1.ReadSnapshotResponse, error)
	MapRestore(ctx context.Context, req *argonv1.MapRestoreRequest) (*argonv1.MapRestoreResponse, error)
	ReadRestore(ctx context.Context, req *argonv1.ReadRestoreRequest) (*argonv1.ReadRestoreResponse, error)
}

// PeerResponses is the stream of responses to an operation that was forwarded to a peer.
type PeerResponses[Res any] interface {
	// Receive advances to the next message and reports whether there is one.
	Receive() bool
	// Msg returns the current message.
	Msg() *Res
	// Err returns the error that ended the stream, or nil if it ended normally.
	Err() error
	Close() error
}

// PeerStream is the client side of a bidirectional stream to a peer.
type PeerStream[Req, Res any] interface {
	// Send returns an error that wraps io.EOF if the peer has ended the call. Receive then
	// returns the cause.
	Send(*Req) error
	// Receive returns an error that wraps io.EOF after the last response.
	Receive() (*Res, error)
	CloseRequest() error
	CloseResponse() error
}

type forwardedKey struct{}

// WithForwarded returns a context that records whether another server forwarded the operation.
func WithForwarded(ctx context.Context, forwarded bool) context.Context {
	return context.WithValue(ctx, forwardedKey{}, forwarded)
}

// IsForwarded reports whether another server forwarded the operation. Such an operation is not
// forwarded again, so that servers with different views of the catalog cannot form a loop. Any
// caller can set this flag, so it must not be used for authentication.
func IsForwarded(ctx context.Context) bool {
	forwarded, _ := ctx.Value(forwardedKey{}).(bool)
	return forwarded
}
