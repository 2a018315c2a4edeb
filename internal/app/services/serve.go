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
)

const (
	headerTimeout = 10 * time.Second
	// closeTimeout bounds how long requests may take to end after the copy has.
	closeTimeout = 2 * time.Second
	// maxStreams is the number of requests on one connection. It is above MaxRequests so that a
	// client at the limit gets an error and does not wait for a free stream.
	maxStreams = MaxRequests + maxRejections
	// minFrameBytes is the smallest frame size that HTTP/2 allows a server to ask for.
	minFrameBytes = 16 << 10
)

// Contract serves copies. Nothing of it costs anything until a copy asks for something.
type Contract struct {
	// Keys is the client of the etcd that programs share. It waits until there is one.
	Keys func(context.Context) (*clientv3.Client, error)
	Log  *slog.Logger
}

// Serve serves one copy until ctx ends, which is when the copy has ended, and closes the
// listener. Then the copy's locks are free, and its tasks are others' to take.
func (c *Contract) Serve(ctx context.Context, ln net.Listener, who Instance) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s := &service{contract: c, who: who, running: ctx, opening: make(chan struct{}, 1), gateway: gateway{address: ln.Addr()}}
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{
		Handler: &limiter{next: s}, Protocols: &protocols, MaxHeaderBytes: maxHeaderBytes,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, MaxReadFrameSize: minFrameBytes, MaxReceiveBufferPerConnection: receiveWindow},
		ReadHeaderTimeout: headerTimeout,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          log.New(quiet{c.Log}, "", 0),
	}
	var closing sync.WaitGroup
	closing.Go(func() {
		<-ctx.Done()
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
		defer cancel()
		if server.Shutdown(bounded) != nil {
			_ = server.Close()
		}
	})
	err := server.Serve(&limitListener{Listener: ln})
	cancel()
	closing.Wait()
	s.close()
	if errors.Is(err, http.ErrServerClosed) {
		return nil
	}
	return err
}

// quiet: what goes wrong with one connection is seldom news.
type quiet struct{ log *slog.Logger }

func (q quiet) Write(p []byte) (int, error) {
	q.log.Debug("a program's connection failed", "err", string(p))
	return len(p), nil
}

// service is what one copy is served by.
type service struct {
	contract *Contract
	who      Instance
	running  context.Context // until the copy ends
	// requests is held by each for reading. tasks are what goes on for the copy beside them.
	requests sync.RWMutex
	tasks    sync.WaitGroup

	// opening is held by who makes the first connection to the shared etcd.
	opening chan struct{}
	opened  *desk
	gateway gateway
}

// desk is what a copy has from its first request on.
type desk struct {
	*service
	// keys are the program's own, own are those that locks and queues are made of. larger is
	// for the same ones, where they take room: only if the program may keep more.
	keys, own, larger *clientv3.Client
	etcd              http.Handler
	backlog           *appetcd.Gauge
	presence          presence
	taken             takenTasks
}

// open makes the desk, at the first request that needs it.
func (s *service) open(ctx context.Context) (*desk, error) {
	select {
	case s.opening <- struct{}{}:
		defer func() { <-s.opening }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if s.opened != nil {
		return s.opened, nil
	}
	etcd, err := s.contract.Keys(ctx)
	if err != nil {
		return nil, err
	}
	app, err := appetcd.Open(ctx, etcd, s.who.AppID)
	if err != nil {
		return nil, err
	}
	space, own := app.Space("keys").WithKeyLimit(maxName), app.Space("own")
	lasting := context.WithoutCancel(s.running) // what the copy leaves is put in order after its end
	d := &desk{service: s, keys: space.Client(lasting), own: own.Always().Client(lasting), larger: own.Client(lasting)}
	d.etcd, d.backlog = newEtcd(space, d.keys), app.Backlog()
	d.presence.changed = make(chan struct{})
	s.tasks.Go(d.keepPresence)
	s.opened = d
	return d, nil
}

// close waits for what goes on for the copy, whose time is over.
func (s *service) close() {
	s.requests.Lock() // for good
	s.tasks.Wait()
	s.gateway.close()
	if s.opened != nil {
		for _, c := range []*clientv3.Client{s.opened.keys, s.opened.own, s.opened.larger} {
			_ = c.Close() // it only ends what it has begun
		}
	}
}

// ServeHTTP implements http.Handler. Paths are taken as they are: a key may hold "//".
func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !s.requests.TryRLock() {
		fail(w, problem{http.StatusServiceUnavailable, "the copy has ended"})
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
		fail(w, problem{http.StatusNotFound, "there is no /" + first + " here: see what GET / lists"})
		return
	}
	if err := serve(w, r, rest); err != nil {
		fail(w, err)
	}
}

// about greets who looks around.
func (s *service) about() any {
	return struct {
		App string `json:"app"`
		member
		Copies int      `json:"instances"`
		Paths  []string `json:"paths"`
	}{s.who.App, s.who.member(), s.who.Copies, []string{"/kv/KEY", "/lock/NAME", "/leader", "/members", "/queue/NAME", "/jobs/NAME"}}
}
