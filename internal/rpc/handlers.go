package rpc

import (
	"context"
	"time"

	"connectrpc.com/connect"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/diskkeys"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/invariant"
	"github.com/argon-cluster/argon/internal/resource/logins"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/support"
	"github.com/argon-cluster/argon/internal/resource/usage"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/resource/watch"
)

// A unary operation has the signature of its RPC, so a service of package resource is its own handler. This file has
// the handlers that combine several services, adapt streams or set HTTP headers.

// These aliases let a handler embed several types that are named Service.
type (
	checker        = invariant.Service
	networkService = networks.Service
	appService     = apps.Service
	imageService   = images.Service
	routeService   = routes.Service
	secretService  = secrets.Service
	usageService   = usage.Service
	diskKeyService = diskkeys.Service
)

type appHandler struct{ apps.Service }

func (h appHandler) ReadAppLog(
	ctx context.Context, req *argonv1.ReadAppLogRequest, stream *connect.ServerStream[argonv1.ReadAppLogResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.ReadAppLog)
}

func (h appHandler) ExecInApp(
	ctx context.Context, stream *connect.BidiStream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse],
) error {
	return bidiStream(ctx, stream, h.Service.ExecInApp)
}

type backupHandler struct {
	backups.Service
	backups.Targets
	backups.Policies
	backups.Jobs
}

func (h backupHandler) ExtractBackupFile(
	ctx context.Context, req *argonv1.ExtractBackupFileRequest,
	stream *connect.ServerStream[argonv1.ExtractBackupFileResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.ExtractBackupFile)
}

func (h backupHandler) WatchBackupJob(
	ctx context.Context, req *argonv1.WatchBackupJobRequest,
	stream *connect.ServerStream[argonv1.WatchBackupJobResponse],
) error {
	return serverStream(ctx, req, stream, h.Jobs.WatchBackupJob)
}

type catalogHandler struct{ clusters.Catalog }

func (h catalogHandler) FollowCatalog(
	ctx context.Context, stream *connect.BidiStream[peerv1.FollowCatalogRequest, peerv1.FollowCatalogResponse],
) error {
	return bidiStream(ctx, stream, h.Catalog.FollowCatalog)
}

type clusterHandler struct {
	clusters.Service
	clusters.Bootstrap
	whatif.Simulator
	support.Collector
	checker
}

func (h clusterHandler) BackupCluster(
	ctx context.Context, req *argonv1.BackupClusterRequest, stream *connect.ServerStream[argonv1.BackupClusterResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.BackupCluster)
}

func (h clusterHandler) GetSupportBundle(
	ctx context.Context, req *argonv1.GetSupportBundleRequest,
	stream *connect.ServerStream[argonv1.GetSupportBundleResponse],
) error {
	return serverStream(ctx, req, stream, h.Collector.GetSupportBundle)
}

type eventHandler struct{ clusters.Events }

func (h eventHandler) WatchEvents(
	ctx context.Context, req *argonv1.WatchEventsRequest, stream *connect.ServerStream[argonv1.WatchEventsResponse],
) error {
	return serverStream(ctx, req, stream, h.Events.WatchEvents)
}

type imageHandler struct{ images.Service }

func (h imageHandler) ImportImage(
	ctx context.Context, stream *connect.BidiStream[argonv1.ImportImageRequest, argonv1.ImportImageResponse],
) error {
	return bidiStream(ctx, stream, h.Service.ImportImage)
}

func (h imageHandler) PullImage(
	ctx context.Context, req *argonv1.PullImageRequest, stream *connect.ServerStream[argonv1.PullImageResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.PullImage)
}

type machineHandler struct{ machines.Service }

func (h machineHandler) Console(
	ctx context.Context, stream *connect.BidiStream[argonv1.ConsoleRequest, argonv1.ConsoleResponse],
) error {
	return bidiStream(ctx, stream, h.Service.Console)
}

func (h machineHandler) ExecInMachine(
	ctx context.Context, stream *connect.BidiStream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse],
) error {
	return bidiStream(ctx, stream, h.Service.ExecInMachine)
}

func (h machineHandler) Display(
	ctx context.Context, stream *connect.BidiStream[argonv1.DisplayRequest, argonv1.DisplayResponse],
) error {
	return bidiStream(ctx, stream, h.Service.Display)
}

func (h machineHandler) Screenshot(
	ctx context.Context, req *argonv1.ScreenshotRequest, stream *connect.ServerStream[argonv1.ScreenshotResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.Screenshot)
}

func (h machineHandler) QuiesceMachine(
	ctx context.Context, req *argonv1.QuiesceMachineRequest,
	stream *connect.ServerStream[argonv1.QuiesceMachineResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.QuiesceMachine)
}

func (h machineHandler) ImportMachine(
	ctx context.Context, stream *connect.BidiStream[argonv1.ImportMachineRequest, argonv1.ImportMachineResponse],
) error {
	return bidiStream(ctx, stream, h.Service.ImportMachine)
}

func (h machineHandler) ExportMachine(
	ctx context.Context, req *argonv1.ExportMachineRequest, stream *connect.ServerStream[argonv1.ExportMachineResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.ExportMachine)
}

func (h machineHandler) CreateMachineFromUrl(
	ctx context.Context, req *argonv1.CreateMachineFromUrlRequest,
	stream *connect.ServerStream[argonv1.CreateMachineFromUrlResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.CreateMachineFromUrl)
}

type applyHandler struct {
	apply.Service
	compose.Uploads
}

func (h applyHandler) Apply(
	ctx context.Context, req *argonv1.ApplyRequest, stream *connect.ServerStream[argonv1.ApplyResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.Apply)
}

func (h applyHandler) WatchDocuments(
	ctx context.Context, req *argonv1.WatchDocumentsRequest,
	stream *connect.ServerStream[argonv1.WatchDocumentsResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.WatchDocuments)
}

type resourceHandler struct{ standard.Service }

func (h resourceHandler) WatchResources(
	ctx context.Context, req *argonv1.WatchResourcesRequest,
	stream *connect.ServerStream[argonv1.WatchResourcesResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.WatchResources)
}

type secretHandler struct{ secrets.Service }

func (h secretHandler) RotateSecretKey(
	ctx context.Context, req *argonv1.RotateSecretKeyRequest,
	stream *connect.ServerStream[argonv1.RotateSecretKeyResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.RotateSecretKey)
}

type serverHandler struct {
	servers.Service
	servers.Host
	networkService
}

func (h serverHandler) ReadLog(
	ctx context.Context, req *argonv1.ReadLogRequest, stream *connect.ServerStream[argonv1.ReadLogResponse],
) error {
	return serverStream(ctx, req, stream, h.Host.ReadLog)
}

func (h serverHandler) Diagnose(
	ctx context.Context, req *argonv1.DiagnoseRequest, stream *connect.ServerStream[argonv1.DiagnoseResponse],
) error {
	return serverStream(ctx, req, stream, h.Host.Diagnose)
}

type volumeHandler struct{ volumes.Service }

func (h volumeHandler) ConnectVolume(
	ctx context.Context, req *argonv1.ConnectVolumeRequest, stream *connect.ServerStream[argonv1.ConnectVolumeResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.ConnectVolume)
}

func (h volumeHandler) ExportVolume(
	ctx context.Context, req *argonv1.ExportVolumeRequest, stream *connect.ServerStream[argonv1.ExportVolumeResponse],
) error {
	return serverStream(ctx, req, stream, h.Service.ExportVolume)
}

func (h volumeHandler) ImportVolume(
	ctx context.Context, stream *connect.BidiStream[argonv1.ImportVolumeRequest, argonv1.ImportVolumeResponse],
) error {
	return bidiStream(ctx, stream, h.Service.ImportVolume)
}

type watchHandler struct{ watch.Watcher }

func (h watchHandler) WatchCluster(
	ctx context.Context, req *argonv1.WatchClusterRequest, stream *connect.ServerStream[argonv1.WatchClusterResponse],
) error {
	return serverStream(ctx, req, stream, h.Watcher.WatchCluster)
}

type authHandler struct{ logins.Service }

func (h authHandler) Login(ctx context.Context, req *argonv1.LoginRequest) (*argonv1.LoginResponse, error) {
	res, err := h.Service.Login(ctx, req)
	if err == nil && req.GetBrowser() && res.GetToken() != "" {
		var half string
		res.Token, half = authn.SplitToken(res.GetToken())
		setSessionCookie(callInfo(ctx).ResponseHeader(), half, res.GetExpires().AsTime())
	}
	return res, err
}

func (h authHandler) Logout(ctx context.Context, req *argonv1.LogoutRequest) (*argonv1.LogoutResponse, error) {
	res, err := h.Service.Logout(ctx, req)
	if err == nil {
		setSessionCookie(callInfo(ctx).ResponseHeader(), "", time.Unix(0, 0))
	}
	return res, err
}

type networkHandler struct {
	networkService
	routeService
}

type peerHandler struct {
	appService
	imageService
	networkService
	routeService
	secretService
	usageService
	diskKeyService
	checker
	backups.Data
	volumes.Reporter
	servers.Host
}

func (h peerHandler) FetchImage(
	ctx context.Context, req *peerv1.FetchImageRequest, stream *connect.ServerStream[peerv1.FetchImageResponse],
) error {
	return serverStream(ctx, req, stream, h.imageService.FetchImage)
}
