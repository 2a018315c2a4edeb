package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// Catalog stores the volume records.
type Catalog interface {
	volume.Catalog
	// GetVolume returns the latest record, using a quorum read.
	GetVolume(ctx context.Context, id string) (*catalogv1.Volume, error)
}

// View is a local cache of cluster state. It may be stale.
type View interface {
	// Volume returns a volume's record, or nil if it is unknown.
	Volume(id string) *catalogv1.Volume
	// ServerAlive reports whether the server has a lease.
	ServerAlive(id string) bool
	// VolumeChanged returns a channel that is closed no later than the next change to the volume or
	// to a lease.
	VolumeChanged(id string) <-chan struct{}
	// Timeout scales a timeout to the speed of the cluster's servers.
	Timeout(time.Duration) time.Duration
}

// Message is one request to a replica within a session. The Link that sends the message owns the
// message's data buffer until Done is called, or until Link.Close reports that the buffers are
// free.
type Message struct {
	wire.Message
	// Done is called exactly once. The Info is set in the response to wire.BeginSync. The error is
	// nil, volume.ErrNoSpace, ErrDamaged, ErrNoSnapshot, wire.ErrSessionOver (in which case the
	// link's Done channel is also closed), or an error from the replica's disk.
	Done func(wire.Info, error)
}

// Link is a session with a sealed replica.
type Link interface {
	// Send starts sending a message to the replica. If the now argument is true, the work runs on
	// the caller's goroutine to avoid waking another one. A local replica's disk may then block the
	// caller, and m.Done may be called before Send returns.
	Send(m *Message, now bool)
	// Close ends the session. clean means that all writes have been flushed. If Close returns true,
	// every message's Done has been called and no buffer is in use. Otherwise the disk is hung, and
	// its in-flight requests will continue when it recovers.
	Close(clean bool) (free bool)
	// Done returns a channel that is closed when the session breaks.
	Done() <-chan struct{}
}

// Dialer connects to replicas and seals them.
type Dialer interface {
	// Dial connects to a replica and seals it in the epoch. Any error other than *wire.SealedError
	// means that the replica is currently unreachable.
	Dial(ctx context.Context, v *catalogv1.Volume, r *argonv1.Replica, epoch uint64) (Link, wire.Info, error)
}

// Options configures an attachment.
type Options struct {
	VolumeID string
	Primary  volume.Primary
	// Epoch is the epoch that the volume's record had when the caller decided to attach the volume.
	// Attach fails with volume.ErrDeposed if another server attached the volume first.
	Epoch uint64
	// MoveAttempt is described at volume.AttachRequest.
	MoveAttempt uint64
	Catalog     Catalog
	View        View
	Dialer      Dialer
	// Promise asks a replica for a promise. If it is nil, Attachment.Promise fails.
	Promise PromiseFunc
	Config  Config
	// RollEvery, if not nil, overrides Config.RollEvery. It is called again whenever a new
	// generation starts, because the cluster may have grown.
	RollEvery func() time.Duration
	Log       *slog.Logger
	// Group synchronizes volumes that are snapshotted together. If nil, group snapshots are not
	// taken.
	Group Group
	// Note is called for operator-visible events. It may be nil.
	Note func(volume.Note)
}

// Group is a barrier at which the primaries of a group snapshot wait until all of their volumes are
// paused.
type Group interface {
	// Meet returns once size volumes have reached the named barrier, or returns an error if they do
	// not. ctx is canceled when this attachment ends.
	Meet(ctx context.Context, name string, size int) error
}

// tick is the interval between calls to Core.Tick while the Core has work in progress.
const tick = 100 * time.Millisecond

// proposeBackoff is the backoff between attempts to update the record. blockedBackoff replaces it
// while writes are waiting for the update.
var (
	proposeBackoff = backoff.Exponential{Initial: tick, Max: 2 * time.Second}
	blockedBackoff = backoff.Exponential{Initial: tick, Max: 400 * time.Millisecond}
)

// ErrAbandoned is the error of an attachment that ended uncleanly.
var ErrAbandoned = errors.New("volume attachment was abandoned without a clean detach")

// Attachment is a volume attached to this server. It is a volume.Device whose requests block while
// too few replicas are reachable, and fail only after the attachment has ended. It is safe for
// concurrent use.
type Attachment struct {
	opts   Options
	volume *catalogv1.Volume // the record as of Attach
	start  time.Time
	log    *slog.Logger
	size   atomic.Int64

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	slots  chan struct{} // semaphore for in-flight requests

	deliveries sync.Pool

	mu       sync.Mutex
	core     *Core
	runners  map[uint32]*runner
	sessions uint64
	seen     int64 // newest record revision passed to the core
	ready    chan struct{}
	isReady  bool
	// ticks drives Core.Tick. While the idle field is true, the ticker runs only if the Core is
	// waiting to start a new generation.
	ticks *time.Ticker
	idle  bool

	proposals chan struct{} // signals that the Core has a proposal
	last      chan []Effect // receives the final effects, once
	done      chan struct{}
}

// Attach acquires the volume's next epoch and starts serving. It returns once the epoch is
// acquired; requests wait until replicas are connected. ctx bounds only the acquisition.
func Attach(ctx context.Context, opts Options) (*Attachment, error) {
	var clean bool
	v, err := opts.Catalog.UpdateVolume(ctx, opts.VolumeID, func(v *catalogv1.Volume) (err error) {
		if err := volume.Deposed(v, opts.Epoch); err != nil {
			return err
		}
		if opts.MoveAttempt != 0 {
			clean = true
			return takeMoveTarget(v, opts.MoveAttempt)
		}
		clean, err = Take(v, opts.Primary, time.Now())
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("attach volume: %w", err)
	}
	opts.Config.Epoch, opts.Config.Size, opts.Config.Clean = v.GetEpoch(), int64(v.GetSizeBytes()), clean
	opts.Config.Generation, opts.Config.EqualBefore = v.GetGeneration(), v.GetEqualBefore()
	if opts.RollEvery != nil {
		opts.Config.RollEvery = opts.RollEvery()
	}
	opts.Config.ServerID = opts.Primary.ServerID
	a := &Attachment{
		opts:      opts,
		volume:    v,
		start:     time.Now(),
		log:       opts.Log.With("volume", v.GetMeta().GetName(), "epoch", v.GetEpoch()),
		slots:     make(chan struct{}, volume.MaxInFlight),
		core:      NewCore(opts.Config, v),
		runners:   map[uint32]*runner{},
		seen:      v.GetMeta().GetRevision(),
		ready:     make(chan struct{}),
		ticks:     time.NewTicker(tick),
		proposals: make(chan struct{}, 1),
		last:      make(chan []Effect, 1),
		done:      make(chan struct{}),
	}
	a.size.Store(opts.Config.Size)
	a.deliveries.New = newDelivery
	a.ctx, a.cancel = context.WithCancel(context.Background())
	a.wg.Add(3)
	go a.proposeLoop()
	go a.watchLoop()
	go a.finish()
	a.run(a.core.Start)
	return a, nil
}

// Size returns the volume's size in bytes. The size may grow.
func (a *Attachment) Size() int64 { return a.size.Load() }

// Epoch returns the attachment's epoch.
func (a *Attachment) Epoch() uint64 { return a.opts.Config.Epoch }

// Submit implements volume.Device. It blocks while volume.MaxInFlight requests are in flight.
func (a *Attachment) Submit(r *volume.Request) {
	a.slots <- struct{}{}
	a.do(r, func(now time.Duration) []Effect { return a.core.Submit(now, r) })
}

// Ready is closed when the attachment first serves requests.
func (a *Attachment) Ready() <-chan struct{} { return a.ready }

// Done is closed when the attachment has ended and all of its goroutines have exited.
func (a *Attachment) Done() <-chan struct{} { return a.done }

// Err returns the reason that the attachment ended, or nil after Detach.
func (a *Attachment) Err() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.Err()
}

// Detach ends the attachment cleanly: it completes in-flight requests, flushes all replicas and
// records in the catalog that the volume is detached. If ctx is done first, Detach abandons the
// attachment and returns ctx's error.
func (a *Attachment) Detach(ctx context.Context) error {
	a.run(a.core.Detach)
	select {
	case <-a.done:
		return a.Err()
	case <-ctx.Done():
		a.Abandon()
		return fmt.Errorf("detach volume %s: %w", a.volume.GetMeta().GetName(), ctx.Err())
	}
}

// Abandon ends the attachment immediately, as a crash would. The next attachment determines where
// the replicas differ.
func (a *Attachment) Abandon() {
	a.run(func(now time.Duration) []Effect { return a.core.Deposed(now, ErrAbandoned) })
	<-a.done
}

// Status returns the status shown to operators.
func (a *Attachment) Status() *argonv1.PrimaryStatus {
	a.mu.Lock()
	defer a.mu.Unlock()
	st := a.core.Status()
	st.VolumeId = a.opts.VolumeID
	return st
}

// Counters returns the attachment's cumulative statistics.
func (a *Attachment) Counters() Counters {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.core.Counters()
}

// run calls step, which passes one event to the protocol state machine (Core), and executes the
// effects that step returns.
func (a *Attachment) run(step func(time.Duration) []Effect) { a.do(nil, step) }

// do is like Attachment.run, but for a step that submits the client request r to the Core. The
// resulting messages to the replicas may be sent, and even completed, on the calling goroutine.
func (a *Attachment) do(r *volume.Request, step func(time.Duration) []Effect) {
	lightLoad := r != nil && r.Inline && len(a.slots) <= maxInlinePending
	// Under load, writes and large reads are better handed to another CPU core.
	inline := lightLoad || r != nil && r.Inline && r.Op == volume.OpRead && r.Len <= volume.SmallRead
	a.mu.Lock()
	wasEnded := a.core.Ended()
	var scratch struct { // avoids heap allocation in the common case
		sends [3]outgoing
		rest  [1]Effect
	}
	sends, rest := scratch.sends[:0], scratch.rest[:0]
	for _, e := range step(time.Since(a.start)) {
		if !e.Send {
			rest = append(rest, e)
		} else if s, ok := a.message(e); ok {
			sends = append(sends, s)
		}
	}
	if a.core.Serving() && !a.isReady {
		a.isReady = true
		close(a.ready)
	}
	if a.idle && !a.core.Idle() {
		a.idle = false
		a.ticks.Reset(tick)
	}
	ends := a.core.Ended() && !wasEnded
	a.mu.Unlock()
	sendAll(sends, lightLoad, inline && len(rest) == 0 && !ends)
	if ends {
		// Hand the final effects to Attachment.finish instead of executing them here. Ending the
		// attachment waits for the connections' goroutines, and the current goroutine may be one of
		// them.
		a.last <- slices.Clone(rest)
		return
	}
	for _, e := range rest {
		a.execute(e)
	}
}

// sendAll sends messages to remote replicas first, so that they cross the network while the local
// disk is busy. Only the last message to a local replica may run on this goroutine, because a disk
// that blocks the goroutine would leave any later messages unsent.
func sendAll(sends []outgoing, lightLoad, inline bool) {
	localSends := sends[:0]
	for _, s := range sends {
		if s.local() {
			localSends = append(localSends, s)
		} else {
			s.link.Send(s.m, lightLoad)
		}
	}
	for i, s := range localSends {
		s.link.Send(s.m, inline && i == len(localSends)-1)
	}
}

func (a *Attachment) execute(e Effect) {
	switch {
	case e.Complete != nil:
		<-a.slots
		e.Complete.Done(e.Err)
	case e.Propose != nil:
		a.proposals <- struct{}{}
	case e.Dial:
		a.dial(e.Peer)
	case e.Hangup, e.Drop:
		a.hangUp(e)
	case e.Meet != nil:
		a.meet(e.Meet)
	case e.Grown != 0:
		a.size.Store(e.Grown)
	case e.Note != nil:
		a.log.Info(e.Note.Message, "reason", e.Note.Reason)
		if a.opts.Note != nil {
			a.opts.Note(*e.Note)
		}
	}
}

// meet waits in the background for the other volumes of a group snapshot.
func (a *Attachment) meet(r *Rendezvous) {
	a.wg.Go(func() {
		err := errNoGroup
		if a.opts.Group != nil {
			err = a.opts.Group.Meet(a.ctx, r.Name, r.Size)
		}
		a.run(func(now time.Duration) []Effect { return a.core.Met(now, r.Snapshot, err) })
	})
}

var errNoGroup = errors.New("group snapshots are not supported by this attachment")

// finish shuts the attachment down. It waits for the last actions (Effects) that the Core requests,
// and executes them in two steps: first it closes every replica connection, and then it completes
// the outstanding client requests.
func (a *Attachment) finish() {
	defer close(a.done)
	rest := <-a.last
	var runners []*runner
	for _, e := range rest {
		if e.Drop {
			runners = append(runners, a.hangUp(e))
		}
	}
	retained := false
	for _, r := range runners {
		if r != nil {
			<-r.done
			retained = retained || r.stuck
		}
	}
	for _, e := range rest {
		if e.Complete != nil {
			e.Complete.Retained = e.Complete.Retained || retained
		}
		if !e.Drop {
			a.execute(e)
		}
	}
	a.cancel()
	a.mu.Lock()
	if !a.isReady {
		a.isReady = true
		close(a.ready)
	}
	a.mu.Unlock()
	a.wg.Done()
	a.wg.Wait()
}

// proposeLoop writes the Core's proposed changes to the volume's catalog record, one at a time. It
// retries each change until the outcome is known. I/O that depends on a change waits until then.
func (a *Attachment) proposeLoop() {
	defer a.wg.Done()
	for {
		select {
		case <-a.proposals:
			a.propose()
		case <-a.ctx.Done():
			return
		}
	}
}

func (a *Attachment) propose() {
	for failures := 1; ; failures++ {
		v, err := a.opts.Catalog.UpdateVolume(a.ctx, a.opts.VolumeID, func(v *catalogv1.Volume) error {
			a.mu.Lock()
			p := a.core.SendProposal()
			a.mu.Unlock()
			return Apply(v, p, time.Now())
		})
		switch {
		case err == nil:
			a.run(func(now time.Duration) []Effect {
				a.seen = max(a.seen, v.GetMeta().GetRevision())
				if a.opts.RollEvery != nil { // Refresh the interval here, because each new generation begins with a record update.
					a.core.SetRollEvery(a.opts.RollEvery())
				}
				return a.core.Committed(now, v)
			})
			return
		case errors.Is(err, volume.ErrDeposed):
			a.run(func(now time.Duration) []Effect { return a.core.Deposed(now, err) })
			return
		}
		if failures == 1 {
			a.log.Warn("catalog update failed; writes that need an in-sync set change are blocked", "err", err)
		}
		if a.retryBackoff().Wait(a.ctx, failures) != nil {
			return
		}
	}
}

func (a *Attachment) retryBackoff() backoff.Exponential {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.core.anyLeaving() {
		return blockedBackoff
	}
	return proposeBackoff
}

// watchLoop delivers clock ticks and catalog changes to the core.
func (a *Attachment) watchLoop() {
	defer a.wg.Done()
	defer a.ticks.Stop()
	for {
		changed := a.opts.View.VolumeChanged(a.opts.VolumeID)
		a.observe()
		for waiting := true; waiting; {
			select {
			case <-a.ctx.Done():
				return
			case <-changed:
				waiting = false
			case <-a.ticks.C:
				a.run(a.tick)
			}
		}
	}
}

// tick passes a clock tick to the Core and returns the resulting effects. The caller holds a.mu.
func (a *Attachment) tick(now time.Duration) []Effect {
	effects := a.core.Tick(now)
	if a.core.Idle() {
		a.idle = true
		if a.ticks.Stop(); a.core.RollPending() {
			a.ticks.Reset(max(tick, a.opts.Config.RollEvery/2))
		}
	}
	return effects
}

func (a *Attachment) observe() {
	v := a.opts.View.Volume(a.opts.VolumeID)
	if v != nil {
		a.run(func(now time.Duration) []Effect {
			if v.GetMeta().GetRevision() <= a.seen {
				return nil
			}
			a.seen = v.GetMeta().GetRevision()
			return a.core.RecordChanged(now, v)
		})
	}
	for _, r := range a.record().GetReplicas() {
		gone := !a.opts.View.ServerAlive(r.GetServerId())
		a.run(func(now time.Duration) []Effect { return a.core.ServerGone(now, r.GetServerId(), gone) })
	}
}

// record returns the newest locally known record.
func (a *Attachment) record() *catalogv1.Volume {
	if v := a.opts.View.Volume(a.opts.VolumeID); v != nil {
		return v
	}
	return a.volume
}
