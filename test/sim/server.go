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

// server is a simulated server. Its lease and its catalog stream are real.
type server struct {
	w     *World
	id    string
	cli   *clientv3.Client
	store *catalog.Store
	typed *confined.Client // nil unless the server is confined
	actor actor

	// The life field is a context that lasts until the server stops. The stop field cancels that
	// context. The up field is true while other servers can reach this server.
	stop  context.CancelFunc
	life  atomic.Pointer[context.Context]
	up    atomic.Bool
	loops sync.WaitGroup

	// until is the lease deadline on the boottime.Now clock. The supervisor freezes all guests at
	// that time, whatever else the server does.
	until atomic.Int64
	fence fence
	nudge chan struct{}
}

// actor reconciles a server with its records. It is either the real agent (host.go) or a stub
// (stub_agent.go).
type actor interface {
	// start starts the actor's loops. The caller must call the returned function after each lease
	// renewal.
	start(ctx context.Context) (renewed func(until time.Duration))
	// synced reports whether the actor has received the catalog since it started.
	synced() bool
	// sync waits until the actor's records reflect every write that completed before the call.
	sync(ctx context.Context) error
	// The has method reports whether a machine's guest is present on the server. The endGuests
	// method stops all guests.
	has(machineID string) bool
	endGuests()
	// endSuperseded stops the guests whose assignment has changed, and returns the machines of the
	// others.
	endSuperseded() (kept []string)
	// anyAttachedVolume returns a volume of any machine that runs on the server, or an empty string
	// if there is none.
	anyAttachedVolume() string
}

// start starts the server's daemon without any previous state. Only the server's guests carry over.
func (s *server) start() {
	ctx, cancel := context.WithCancel(s.w.running)
	s.stop = cancel
	s.life.Store(&ctx)
	s.up.Store(true)
	renewed, thaw := s.actor.start(ctx), make(chan struct{}, 1)
	s.loops.Go(func() {
		lease.KeepFor(ctx, lease.Tenant{
			ServerID: s.id, Client: s.cli, Store: s.store, Typed: s.typed, Settings: s.w.opts.Settings,
			Servers: s.w.opts.Servers, Log: s.w.opts.Log,
		}, func(until time.Duration) {
			if was := time.Duration(s.until.Load()); was != 0 {
				s.w.renewals.note(was - boottime.Now())
			}
			if s.extendLease(until) {
				renewed(until)
			} else {
				notify(thaw)
			}
		})
	})
	s.loops.Go(func() { s.resumeGuests(ctx, thaw, renewed) })
	s.loops.Go(func() { s.every(ctx, mirror.RollEvery(s.w.opts.Servers)/MachinesEach, s.roll) })
	s.loops.Go(func() { s.every(ctx, max(5*time.Second, record.ReportPause(s.w.opts.Servers)), s.reportLoad) })
}

// The every method calls the write callback at the given interval. It skips the calls while
// MeasureLeases has suspended periodic writes. It also skips them while the server is fenced, because
// frozen guests write nothing and a real agent reports nothing without a lease.
func (s *server) every(ctx context.Context, interval time.Duration, write func(context.Context) error) {
	for pause := rand.N(interval); backoff.Sleep(ctx, pause) == nil; pause = interval {
		if s.w.quiet.Load() || !s.mayRun() {
			continue
		}
		if err := write(ctx); err != nil && ctx.Err() == nil {
			s.w.opts.Log.Debug("simulated server write failed", "server", s.id, "err", err)
		}
	}
}

// reportLoad writes the server's resource usage to the catalog. It uses a random value, so that
// every report changes the record.
func (s *server) reportLoad(ctx context.Context) error {
	_, err := s.store.Servers.Update(ctx, s.id, func(r *argonv1.Server) error {
		r.Used = &argonv1.Resources{DiskBytes: rand.Uint64N(1 << 30)}
		return nil
	})
	return errors.Join(err, s.store.PutUsage(ctx, &argonv1.Usage{ServerId: s.id, Measured: timestamppb.New(s.w.Now())}))
}

func (s *server) leased() bool { return int64(boottime.Now()) < s.until.Load() }

// mayRun reports whether the server's guests are executing rather than frozen.
func (s *server) mayRun() bool { return s.leased() && !s.fence.frozen.Load() }

// runs reports whether a machine's guest is running on this server.
func (s *server) runs(machineID string) bool { return s.mayRun() && s.actor.has(machineID) }

func (s *server) wake() { notify(s.nudge) }

// notify signals a channel that has a buffer of one, without blocking.
func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
