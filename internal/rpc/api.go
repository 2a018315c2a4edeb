package rpc

import (
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"

	"github.com/argon-cluster/argon/internal/auth/authn"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/clusters"
	"github.com/argon-cluster/argon/internal/resource/conversion"
	"github.com/argon-cluster/argon/internal/resource/tasks"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// MaxMessage is the maximum size of a message in bytes. Streams carry images in chunks of at most 1
// MiB.
const MaxMessage = 4 << 20

// Local is the server that the API runs on. It is safe for concurrent use.
type Local interface {
	resource.Local
	// Metrics returns the handler for metrics scrapes.
	Metrics() http.Handler
	// Peers returns the connections to other servers. It is called only after this server has
	// become a cluster member, that is, after the Env method has returned a non-nil value.
	Peers() Peers
}

// API serves all of this server's API calls. It is safe for concurrent use.
type API struct {
	local Local
	log   *slog.Logger

	freezer   *volumes.Freezer
	converter conversion.Runner
	// limiter limits logins, and the audit entries of each caller.
	limiter authn.Limiter
	// backups holds the IDs of the confined servers that are receiving a copy of the catalog.
	backups sync.Map
	// followers counts the FollowCatalog streams of each confined server.
	followers peerlimit.Counter
	// recorder writes the tasks that start on this server.
	recorder *tasks.Recorder
	// watchers counts the watches of lists of each user.
	watchers peerlimit.Counter
	// fileRequests counts the requests that read files from backups.
	fileRequests peerlimit.Counter
	// requestMemory holds the part of each user's memoryBudget that is in use.
	requestMemory peerlimit.Counter
	// simulating is set while a what-if simulation runs.
	simulating atomic.Bool
}

// New returns the API of a server.
func New(local Local, log *slog.Logger) *API {
	return &API{
		local: local, log: log, freezer: volumes.NewFreezer(), converter: conversion.NewRunner(),
		recorder: tasks.NewRecorder(permissionOfTask),
	}
}

// Handler returns the API's HTTP handler, which must be wrapped with [ForSocket] or [ForTLS].
func (a *API) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", releaseResponses(&router{api: a}))
	mux.HandleFunc("GET "+metricsPath, a.metrics)
	mux.Handle("/debug/pprof/", a.profiles())
	mux.HandleFunc("GET "+clusters.InstallPath+"{token}", a.installScript)
	mux.HandleFunc("GET "+clusters.InstallPath+"{token}/argon", a.installBinary)
	return a.forBrowsers(a.authenticated(a.inProject(a.whileAuthorized(a.throughVoter(withTransferControl(mux))))))
}

// env returns the components that a server runs once it is a cluster member. It returns an error
// if this server is not a member yet.
func (a *API) env() (*resource.Env, error) { return resource.MemberEnv(a.local) }

// Freezer returns the freezer of guest file systems, which backup jobs share with the API.
func (a *API) Freezer() *volumes.Freezer { return a.freezer }
