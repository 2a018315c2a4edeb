package rpc

import (
	"log/slog"
	"net/http"
	"sync"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
)

// MaxMessage bounds one message, in bytes. Streams carry images in pieces of
// at most 1 MiB.
const MaxMessage = 4 << 20

// vncPath is where browsers open a machine's display.
const vncPath = "/vnc"

// API answers every call of this server's API. Safe for concurrent use.
type API struct {
	local Local
	log   *slog.Logger

	freezes *freezes
	// backups has the IDs of the confined servers that are receiving a copy of the catalog.
	backups sync.Map
	// followers counts the FollowCatalog streams of each confined server.
	followers peerlimit.Counter
}

// New makes the API of a server.
func New(local Local, log *slog.Logger) *API {
	return &API{local: local, log: log, freezes: &freezes{limit: freezeLimit, held: map[string]chan struct{}{}}}
}

// Handler is the API for [ForSocket] or [ForTLS].
func (a *API) Handler() http.Handler {
	mux := http.NewServeMux()
	options := []connect.HandlerOption{
		connect.WithInterceptors(interceptor{a}),
		connect.WithReadMaxBytes(MaxMessage),
		protolimit.Default.ConnectOption(),
	}
	mux.Handle(argonv1connect.NewClusterServiceHandler(clusterService{a}, options...))
	mux.Handle(argonv1connect.NewServerServiceHandler(serverService{a}, options...))
	mux.Handle(argonv1connect.NewImageServiceHandler(imageService{a}, options...))
	mux.Handle(argonv1connect.NewVolumeServiceHandler(volumeService{a}, options...))
	mux.Handle(argonv1connect.NewSnapshotServiceHandler(snapshotService{a}, options...))
	mux.Handle(argonv1connect.NewMachineServiceHandler(machineService{a}, options...))
	mux.Handle(argonv1connect.NewCheckpointServiceHandler(checkpointService{a}, options...))
	mux.Handle(argonv1connect.NewNetworkServiceHandler(networkService{a}, options...))
	mux.Handle(argonv1connect.NewFloatingIPServiceHandler(addressService{a}, options...))
	mux.Handle(argonv1connect.NewFirewallServiceHandler(firewallService{a}, options...))
	mux.Handle(argonv1connect.NewAppServiceHandler(appService{a}, options...))
	mux.Handle(argonv1connect.NewSecretServiceHandler(secretService{a}, options...))
	mux.Handle(argonv1connect.NewEventServiceHandler(eventService{a}, options...))
	mux.Handle(argonv1connect.NewCatalogServiceHandler(catalogService{a}, options...))
	mux.HandleFunc("GET "+vncPath, a.webDisplay)
	mux.HandleFunc("GET "+metricsPath, a.metrics)
	mux.Handle("/debug/pprof/", a.profiles())
	mux.HandleFunc("GET "+installPath+"{token}", a.installScript)
	mux.HandleFunc("GET "+installPath+"{token}/argon", a.installApp)
	return a.whileAuthorized(a.throughVoter(mux))
}

// parts are those of a member, or the error for who calls a server that is
// none.
func (a *API) parts() (*Parts, error) {
	p := a.local.Parts()
	if p == nil {
		return nil, unconfigured(a.local)
	}
	return p, nil
}

func unconfigured(l Local) error {
	state, detail := l.Condition()
	if state == argonv1.ClusterState_CLUSTER_STATE_UNCONFIGURED {
		return failure(reasonNoCluster, "this server is not part of a cluster: run `argon init` or `argon join`")
	}
	if detail == "" {
		detail = "this server is still starting: try again"
	}
	return failure(reasonUnavailable, "%s", detail)
}
