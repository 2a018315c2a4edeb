package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/confined"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/volume/mirror"
)

// server is a made-up one. Its lease and what it is told of the catalog are real.
type server struct {
	w     *World
	id    string
	cli   *clientv3.Client
	store *catalog.Store
	typed *confined.Client // nil unless the server is confined
	actor actor

	// stop ends the run that there is, which is life. up: others reach it.
	stop  context.CancelFunc
	life  atomic.Pointer[context.Context]
	up    atomic.Bool
	loops sync.WaitGroup

	// until is the end of its right to run guests, on boottime.Now's clock: the guard ends them
	// then, whatever else this server does.
	until atomic.Int64
	nudge chan struct{}
}

// actor does on a server what the records say: the real agent (host.go), or its stand-in (standin.go).
type actor interface {
	// start begins its loops. renewed is told of each renewal of the lease.
	start(ctx context.Context) (renewed func(until time.Duration))
	// informed reports whether it has been told the catalog since.
	informed() bool
	// has reports whether a machine's guest is there, and endGuests ends all.
	has(machineID string) bool
	endGuests()
	// oneHeld is a disk of any machine that runs there; empty if none does.
	oneHeld() string
}

// start runs it, from nothing but its guests if those still may run.
func (s *server) start() {
	ctx, cancel := context.WithCancel(s.w.running)
	s.stop = cancel
	s.life.Store(&ctx)
	s.up.Store(true)
	renewed := s.actor.start(ctx)
	s.loops.Go(func() {
		lease.KeepFor(ctx, lease.Tenant{
			ServerID: s.id, Client: s.cli, Store: s.store, Typed: s.typed, Settings: s.w.opts.Settings, Servers: s.w.opts.Servers, Log: s.w.opts.Log,
		}, func(until time.Duration) {
			if was := time.Duration(s.until.Load()); was != 0 {
				s.w.renewals.note(was - boottime.Now())
			}
			if !s.mayRun() { // the guard has ended them
				s.actor.endGuests()
				defer s.wake()
			}
			s.until.Store(int64(until))
			renewed(until)
		})
	})
	s.loops.Go(func() { s.every(ctx, mirror.RollEvery(s.w.opts.Servers)/MachinesEach, s.roll) })
	s.loops.Go(func() { s.every(ctx, max(5*time.Second, record.ReportPause(s.w.opts.Servers)), s.reportLoad) })
}

// every writes something at an interval, unless the world is to be quiet.
func (s *server) every(ctx context.Context, interval time.Duration, write func(context.Context) error) {
	for pause := rand.N(interval); backoff.Sleep(ctx, pause) == nil; pause = interval {
		if s.w.quiet.Load() {
			continue
		}
		if err := write(ctx); err != nil && ctx.Err() == nil {
			s.w.opts.Log.Debug("a server's write failed", "server", s.id, "err", err)
		}
	}
}

// reportLoad is that of a server whose load always changes.
func (s *server) reportLoad(ctx context.Context) error {
	_, err := s.store.Servers.Update(ctx, s.id, func(r *argonv1.Server) error {
		r.Used = &argonv1.Resources{DiskBytes: rand.Uint64N(1 << 30)}
		return nil
	})
	return errors.Join(err, s.store.PutUsage(ctx, &argonv1.Usage{ServerId: s.id, Measured: timestamppb.New(s.w.Now())}))
}

func (s *server) mayRun() bool { return int64(boottime.Now()) < s.until.Load() }

// runs reports whether a machine's guest is here.
func (s *server) runs(machineID string) bool { return s.mayRun() && s.actor.has(machineID) }

func (s *server) wake() {
	select {
	case s.nudge <- struct{}{}:
	default:
	}
}
