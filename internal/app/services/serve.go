package services

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/cluster/appetcd"
	"github.com/argon-cluster/argon/internal/host/h2conn"
)

const (
	headerTimeout = 10 * time.Second
	// closeTimeout bounds the wait for requests to finish after the instance has exited.
	closeTimeout = 2 * time.Second
	// maxStreams limits the concurrent requests on one HTTP/2 connection. It is above MaxRequests
	// so that a client at the limit gets an error and does not wait for a free stream.
	maxStreams = MaxRequests + maxRejections
	// minFrameBytes is the smallest frame size that HTTP/2 allows a server to ask for.
	minFrameBytes = 16 << 10
)

// Server serves cluster services to instances. It uses no resources for an instance until the first
// request.
type Server struct {
	// AppEtcd returns a client of the etcd cluster that stores app data, waiting until one is
	// available.
	AppEtcd func(context.Context) (*clientv3.Client, error)
	// Lease returns the cluster's lease period. Sessions last at least as long, because an
	// administrator lengthens the lease for slow servers or links.
	Lease func() time.Duration
	Log   *slog.Logger
}

// Serve serves one instance until ctx is done, which must happen when the instance exits, and
// closes the listener. The instance's locks and claimed tasks are then released.
func (c *Server) Serve(ctx context.Context, ln net.Listener, who Instance) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &service{server: c, instance: who, running: ctx, opening: make(chan struct{}, 1), gateway: gateway{address: ln.Addr()}}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{
		Handler: &limiter{next: s}, Protocols: &protocols, MaxHeaderBytes: maxHeaderBytes,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams, MaxReadFrameSize: minFrameBytes, MaxReceiveBufferPerConnection: receiveWindow,
		},
		ReadHeaderTimeout: headerTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          log.New(debugLogWriter{c.Log}, "", 0),
	}
	ln = h2conn.GateCleartext(server, &limitListener{Listener: ln})
	var closing sync.WaitGroup
	closing.Go(func() {
		<-ctx.Done()
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if server.Shutdown(bounded) != nil {
			_ = server.Close()
		}
	})
	err := server.Serve(ln)
	cancel()
	closing.Wait()
	s.close()
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// debugLogWriter logs connection errors at debug level, because they are rarely of interest.
type debugLogWriter struct{ log *slog.Logger }

func (q debugLogWriter) Write(p []byte) (int, error) {
	q.log.Debug("app connection failed", "err", string(p))
	return len(p), nil
}

// service serves one instance.
type service struct {
	server   *Server
	instance Instance
	running  context.Context // done when the instance exits
	// The "requests" mutex is read-locked by each request in progress. The "tasks" field tracks the
	// instance's background goroutines.
	requests sync.RWMutex
	tasks    sync.WaitGroup

	// opening is a lock that is held while the first connection to the apps' etcd is being
	// established.
	opening chan struct{}
	opened  *backend
	gateway gateway
}

// backend is an instance's connection to the etcd cluster that stores app data. It is created on
// the instance's first request.
type backend struct {
	*service
	// keys is the etcd client for the app's own keys. The other two clients are for the keys that
	// implement locks and queues. The "internal" client ignores the app's storage quota. The
	// "metered" client enforces the quota, and is used for writes that add data.
	keys, internal, metered *clientv3.Client
	etcd                    http.Handler
	backlog                 *appetcd.Gauge
	current                 currentSession
	claims                  claimTable
	// dropping has one element for each pending drop.
	dropping chan struct{}
}

// open returns the backend, creating it on the first request that needs it.
func (s *service) open(ctx context.Context) (*backend, error) {
	select {
	case s.opening <- struct{}{}:
		defer func() { <-s.opening }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if s.opened != nil {
		return s.opened, nil
	}
	etcd, err := s.server.AppEtcd(ctx)
	if err != nil {
		return nil, err
	}
	app, err := appetcd.Open(ctx, etcd, s.instance.AppID)
	if err != nil {
		return nil, err
	}
	space, own := app.Space("keys").WithKeyLimit(maxName), app.Space("own")
	lasting := context.WithoutCancel(s.running) // cleanup continues after the instance has exited
	d := &backend{service: s, keys: space.Client(lasting), internal: own.WithoutQuota().Client(lasting), metered: own.Client(lasting)}
	d.etcd, d.backlog = newEtcd(space, d.keys), app.Backlog()
	d.current.changed, d.dropping = make(chan struct{}), make(chan struct{}, maxDrops)
	s.tasks.Go(d.maintainSession)
	s.opened = d
	return d, nil
}

// close waits for the exited instance's requests and background work, and releases its clients.
func (s *service) close() {
	s.requests.Lock() // never unlocked
	s.tasks.Wait()
	s.gateway.close()
	if s.opened != nil {
		for _, c := range []*clientv3.Client{s.opened.keys, s.opened.internal, s.opened.metered} {
			_ = c.Close() // only stops the client's own goroutines
		}
	}
}

// ServeHTTP implements http.Handler. Paths are not cleaned, because a key may contain "//".
func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.requests.TryRLock() {
		fail(w, httpError{http.StatusServiceUnavailable, "instance has exited"})
		return
	}
	defer s.requests.RUnlock()
	first, rest, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	switch first {
	case "":
		reply(w, http.StatusOK, s.about())
		return
	case "version":
		serveVersion(w)
		return
	}
	d, err := s.open(r.Context())
	if err != nil {
		fail(w, err)
		return
	}
	w = backlogWriter{w, d.backlog}
	switch {
	case first == "v3":
		s.serveGateway(w, r)
		return
	case isGRPC(r):
		d.etcd.ServeHTTP(w, r)
		return
	}
	serve, ok := map[string]func(http.ResponseWriter, *http.Request, string) error{
		"kv": d.serveKeys, "lock": d.serveLock, "leader": d.serveLeader, "members": d.serveMembers,
		"queue": d.serveQueue, "jobs": d.serveJobs,
	}[first]
	if !ok {
		fail(w, httpError{http.StatusNotFound, "unknown path /" + first + "; GET / lists the available paths"})
		return
	}
	if err := serve(w, r, rest); err != nil {
		fail(w, err)
	}
}

// about returns the response to GET /, which describes the instance and lists the API's paths.
func (s *service) about() any {
	return struct {
		App string `json:"app"`
		member
		Copies int      `json:"instances"`
		Paths  []string `json:"paths"`
	}{
		s.instance.App, s.instance.member(), s.instance.Instances,
		[]string{"/kv/KEY", "/lock/NAME", "/leader", "/members", "/queue/NAME", "/jobs/NAME"},
	}
}
