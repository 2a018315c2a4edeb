package rpc

import (
	"net/http"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/argon-cluster/argon/api/argon/peer/v1/peerv1connect"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/apply"
	"github.com/argon-cluster/argon/internal/apply/compose"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
	"github.com/argon-cluster/argon/internal/controller/whatif"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/devicepools"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/kinds"
	"github.com/argon-cluster/argon/internal/resource/logins"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/notifiers"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/servers"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/support"
	"github.com/argon-cluster/argon/internal/resource/tasks"
	"github.com/argon-cluster/argon/internal/resource/usage"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/resource/watch"
)

// router passes each RPC to its service. It constructs the services again when the server becomes a cluster member.
type router struct {
	api *API

	mu  sync.Mutex
	env *resource.Env
	mux *http.ServeMux
}

func (r *router) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	ctx := resource.WithForwarded(req.Context(), isForwarded(req))
	protolimit.OnlyMessages(r.current()).ServeHTTP(w, req.WithContext(ctx))
}

func (r *router) current() *http.ServeMux {
	r.mu.Lock()
	defer r.mu.Unlock()
	if env := r.api.local.Env(); r.mux == nil || env != r.env {
		r.env, r.mux = env, r.api.services(env)
	}
	return r.mux
}

// needsMembership reports whether an RPC uses a resource.Env.
func needsMembership(procedure string) bool {
	switch procedure {
	case argonv1connect.ClusterServiceInitProcedure, argonv1connect.ClusterServiceJoinProcedure,
		argonv1connect.ClusterServiceStatusProcedure, argonv1connect.ClusterServiceCheckUpgradeProcedure,
		argonv1connect.ClusterServiceGetSupportBundleProcedure,
		argonv1connect.ServerServiceDiscoverServersProcedure, peerv1connect.PeerServiceIntroduceProcedure,
		argonv1connect.ServerServiceReadLogProcedure, argonv1connect.ServerServiceDiagnoseProcedure,
		argonv1connect.ApplyServiceConvertComposeProcedure:
		return false
	}
	return true
}

// services returns the handlers of all RPCs. If env is nil, they refuse the RPCs that need it.
func (a *API) services(env *resource.Env) *http.ServeMux {
	with := connect.WithHandlerOptions(
		connect.WithInterceptors(interceptor{api: a, member: env != nil}, taskInterceptor{a}),
		connect.WithReadMaxBytes(MaxMessage),
		// Connect inflates a request to its end, however large it is, before anything can refuse it.
		connect.WithCompression("gzip", nil, nil),
		protolimit.Default.ConnectOption(),
	)
	host := servers.Host{Local: a.local, WriteMetrics: a.writeMetrics}
	mux := http.NewServeMux()
	mux.Handle(argonv1connect.NewAccessServiceHandler(access.Service{Env: env}, with))
	mux.Handle(argonv1connect.NewAppServiceHandler(appHandler{apps.Service{Env: env}}, with))
	mux.Handle(argonv1connect.NewAuthServiceHandler(authHandler{
		logins.Service{Env: env, Limiter: &a.limiter},
	}, with))
	mux.Handle(argonv1connect.NewBackupServiceHandler(backupHandler{
		backups.Service{Env: env, FileRequests: &a.fileRequests},
		backups.Targets{Env: env},
		backups.Policies{Env: env},
		backups.Jobs{Env: env},
	}, with))
	mux.Handle(peerv1connect.NewCatalogServiceHandler(catalogHandler{
		clusters.Catalog{Env: env, Followers: &a.followers},
	}, with))
	mux.Handle(argonv1connect.NewCheckpointServiceHandler(machines.Checkpoints{Env: env}, with))
	mux.Handle(argonv1connect.NewClusterServiceHandler(clusterHandler{
		clusters.Service{Env: env, Backups: &a.backups},
		clusters.Bootstrap{Local: a.local},
		whatif.Simulator{Env: env, Running: &a.simulating},
		support.Collector{ClusterStatus: a.clusterStatus, Diagnose: host.Diagnose, Now: time.Now},
		checker{Env: env},
	}, with))
	mux.Handle(argonv1connect.NewDevicePoolServiceHandler(devicepools.Service{Env: env}, with))
	mux.Handle(argonv1connect.NewEventServiceHandler(eventHandler{clusters.Events{Env: env}}, with))
	mux.Handle(argonv1connect.NewImageServiceHandler(imageHandler{images.Service{Env: env}}, with))
	mux.Handle(argonv1connect.NewMachineServiceHandler(machineHandler{
		machines.Service{Env: env, Freezer: a.freezer, Converter: a.converter},
	}, with))
	mux.Handle(argonv1connect.NewMetricsServiceHandler(usage.Service{Env: env}, with))
	mux.Handle(argonv1connect.NewNetworkServiceHandler(networkHandler{networkService{Env: env}, routeService{Env: env}}, with))
	mux.Handle(argonv1connect.NewNotifierServiceHandler(notifiers.Service{Env: env}, with))
	mux.Handle(peerv1connect.NewPeerServiceHandler(peerHandler{
		appService{Env: env},
		imageService{Env: env},
		networkService{Env: env},
		routeService{Env: env},
		secretService{Env: env},
		usageService{Env: env},
		diskKeyService{Env: env},
		checker{Env: env},
		backups.Data{Env: env},
		volumes.Reporter{Env: env},
		host,
	}, with))
	mux.Handle(argonv1connect.NewApplyServiceHandler(applyHandler{
		apply.NewService(env, &a.watchers, a.callOnBehalf), compose.Uploads{Converter: a.converter},
	}, with))
	mux.Handle(argonv1connect.NewResourceServiceHandler(resourceHandler{
		standard.Service{Env: env, Kinds: kinds.All(), Watches: &a.watchers},
	}, with))
	mux.Handle(argonv1connect.NewSecretServiceHandler(secretHandler{secrets.Service{Env: env}}, with))
	mux.Handle(argonv1connect.NewServerServiceHandler(serverHandler{
		servers.Service{Env: env, Local: a.local}, host, networkService{Env: env},
	}, with))
	mux.Handle(argonv1connect.NewShareServiceHandler(shares.Service{Env: env}, with))
	mux.Handle(argonv1connect.NewSnapshotServiceHandler(volumes.Snapshots{Env: env, Freezer: a.freezer}, with))
	mux.Handle(argonv1connect.NewTaskServiceHandler(tasks.Service{Env: env, Recorder: a.recorder}, with))
	mux.Handle(argonv1connect.NewVolumeServiceHandler(volumeHandler{volumes.Service{Env: env, Freezer: a.freezer}}, with))
	mux.Handle(argonv1connect.NewWatchServiceHandler(watchHandler{
		watch.Watcher{Env: env, Status: a.clusterStatus, Streams: &a.watchers},
	}, with))
	return mux
}
