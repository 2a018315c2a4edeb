package agent

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// Options are what an agent works with. All are required, except Tick, StartLimit and Passed.
type Options struct {
	ServerID string
	Store    *catalog.Store
	// View must be running.
	View       *catalog.View
	Gate       Gate
	Volumes    Volumes
	Replicas   Replicas
	Space      Space
	Images     Images
	Ports      Ports
	Networks   Networks
	Dirs       Dirs
	Seeds      Seeds
	Hypervisor hypervisor.Hypervisor
	// Containers runs copies of programs, as Hypervisor runs machines. nil: this server runs none.
	Containers hypervisor.Hypervisor
	Transport  Transport
	Now        func() time.Time
	// Tick bounds how long something waits that only time brings about, and
	// is how often guests are asked how they do. 0: a second.
	Tick time.Duration
	// StartLimit is how many guests may be started at once; 0: there is no limit.
	StartLimit int
	// Passed is told how long each comparison with the catalog took. May be nil.
	Passed func(time.Duration)
	Log    *slog.Logger
}

// Agent is a server's own loop. Its methods are safe for concurrent use.
type Agent struct {
	Options
	// wake asks for a pass.
	wake chan struct{}
	wg   sync.WaitGroup
	// mover is taken by the one work on the disk that may go on for long.
	mover chan struct{}

	// mu guards what follows: all that is known of what is here.
	mu       sync.Mutex
	jobs     jobs
	disk     diskUse
	machines map[string]*machine
	// consoles are the machines of which a console's end is kept here.
	consoles map[string]bool
	volumes  map[string]*volume
	replicas map[string][]uint32 // by volume
	images   map[string]bool
	probe    *hypervisor.Probe
	// passed is closed at the end of each pass.
	passed chan struct{}
	// leaving: what runs here is shut down; see ShutDown.
	leaving bool
}

// New makes an agent; Run runs it.
func New(o Options) *Agent {
	if o.Tick == 0 {
		o.Tick = defaultTick
	}
	if o.Passed == nil {
		o.Passed = func(time.Duration) {}
	}
	return &Agent{
		Options:  o,
		wake:     make(chan struct{}, 1),
		mover:    make(chan struct{}, 1),
		machines: map[string]*machine{},
		consoles: map[string]bool{},
		volumes:  map[string]*volume{},
		replicas: map[string][]uint32{},
		images:   map[string]bool{},
		jobs:     jobs{running: map[string]*job{}, failed: map[string]retry{}},
		disk:     diskUse{leftovers: map[Leftover]bool{}, unrecorded: map[string]int{}},
		passed:   make(chan struct{}),
	}
}

// Run makes this server equal to the catalog until ctx ends, whose error it
// returns. Guests go on running after it: the next run takes them up again.
// Volumes are detached, which a guest sees as slow disks.
func (a *Agent) Run(ctx context.Context) error {
	if err := a.takeStock(ctx); err != nil {
		return err
	}
	timer := time.NewTimer(a.Tick)
	defer timer.Stop()
	feed, interest := a.View.Feed(), catalog.NewInterest(a.ServerID)
	defer feed.Close()
	for {
		changed := a.View.Changed()
		if st, changes := feed.Take(); st != nil {
			interest.Concerned(st, changes) // or not: there is a pass now
		}
		next := a.Tick
		if st := a.View.State(); st != nil {
			began := time.Now()
			next = min(next, a.pass(ctx, st))
			a.Passed(time.Since(began))
		}
		timer.Reset(next)
		if a.rest(ctx, timer.C, changed, feed, interest); ctx.Err() != nil {
			a.wg.Wait()
			a.detachAll(context.WithoutCancel(ctx))
			return ctx.Err()
		}
	}
}

// rest waits until there may be something to do. What others do is nothing.
func (a *Agent) rest(ctx context.Context, due <-chan time.Time, changed <-chan struct{}, feed *catalog.Feed, interest *catalog.Interest) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-a.wake:
			return
		case <-due:
			return
		case <-changed:
		}
		changed = a.View.Changed()
		if interest.Concerned(feed.Take()) {
			return
		}
	}
}

// takeStock finds out what is here already. Nothing may be done before: a
// guest that was not found might be started twice.
func (a *Agent) takeStock(ctx context.Context) error {
	for {
		err := a.look(ctx)
		if err == nil {
			return nil
		}
		a.Log.Error("can't find out what runs and lies on this server; it is tried again", "err", err)
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(a.Tick):
		}
	}
}

func (a *Agent) look(ctx context.Context) error {
	guests, err := a.listGuests(ctx)
	if err != nil {
		return fmt.Errorf("list guests: %w", err)
	}
	replicas := a.Replicas.List()
	leftovers, err := a.Replicas.Leftovers()
	if err != nil {
		return fmt.Errorf("list replicas that are to be deleted: %w", err)
	}
	images, err := a.Images.List(ctx)
	if err != nil {
		return fmt.Errorf("list images: %w", err)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, by := range guests {
		machineID, epoch, ok := parseGuestID(id)
		if !ok {
			a.Log.Error("a guest with a strange name runs here; it is left alone", "guest", id)
			continue
		}
		m := a.machine(machineID)
		m.guests[epoch] = newGuest(id, by, guestSeen{epoch: epoch})
	}
	if replicas != nil {
		a.replicas = replicas
	}
	for _, l := range leftovers {
		a.disk.leftovers[l] = true
	}
	for _, id := range images {
		a.images[id] = true
	}
	for _, id := range a.Dirs.Kept() {
		a.consoles[id] = true
	}
	return nil
}

// listGuests names the guests that run here, with what runs them.
func (a *Agent) listGuests(ctx context.Context) (map[string]hypervisor.Hypervisor, error) {
	all := map[string]hypervisor.Hypervisor{}
	for _, by := range []hypervisor.Hypervisor{a.Hypervisor, a.Containers} {
		if by == nil {
			continue
		}
		ids, err := by.List(ctx)
		if err != nil {
			return nil, err
		}
		for _, id := range ids {
			all[id] = by
		}
	}
	return all, nil
}

// pass compares everything here with the records, and starts or cancels
// steps. It returns after what time the next one is due.
func (a *Agent) pass(ctx context.Context, st *catalog.State) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.leaving {
		st = withNobodyHere(st, a.ServerID)
	}
	p := &plan{agent: a, st: st, now: a.Now(), allowed: a.Gate.Allowed(st.Revision), jobs: map[string]job{}, starts: map[string]job{}}
	p.planDisk()
	p.planProbe()
	p.planVolumes()
	p.planMachines()
	p.planCheckpoints()
	p.planReplicas()
	p.planMaintenance()
	p.planUsage()
	p.planImages()
	next := a.carryOut(ctx, p)
	p.watchGuests(ctx)
	p.watchAttachments(ctx)
	close(a.passed)
	a.passed = make(chan struct{})
	return next
}

// plan is one pass: what is known at its beginning, and the steps found.
type plan struct {
	agent   *Agent
	st      *catalog.State
	now     time.Time
	allowed bool
	// own has this server's disks as they are now.
	own  *argonv1.Server
	jobs map[string]job
	// starts are those of guests that wait for their turn, by machine.
	starts map[string]job
}

func (p *plan) add(key string, j job) { p.jobs[key] = j }

// recording is the time that a change of a record gets. The view may show the
// change before its answer is here: then nobody plans the step any more that makes
// it, and what follows from the answer is still to be done.
func recording(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
}

// Load is what an agent has to do at one instant.
type Load struct {
	// Running are the steps under way, Waiting those that failed and are tried again
	// after a pause.
	Running, Waiting int
	// Guests are those that run here, or did a moment ago.
	Guests int
	// Machines are the ids of those that this server is to run, or still does.
	Machines []string
}

// Load is that of now.
func (a *Agent) Load() Load {
	a.mu.Lock()
	defer a.mu.Unlock()
	l := Load{Running: len(a.jobs.running), Machines: slices.Sorted(maps.Keys(a.machines))}
	now := a.Now()
	for key, r := range a.jobs.failed {
		if a.jobs.running[key] == nil && now.Before(r.at) {
			l.Waiting++
		}
	}
	for _, m := range a.machines {
		l.Guests += len(m.guests)
	}
	return l
}

// nudge asks for a pass.
func (a *Agent) nudge() {
	select {
	case a.wake <- struct{}{}:
	default:
	}
}

// tell appends an event, also when its job is cancelled meanwhile: what it is
// about has happened. A lost event is no reason to stop.
func (a *Agent) tell(ctx context.Context, e *argonv1.Event) {
	if e == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), eventTimeout)
	defer cancel()
	e.ServerId, e.Message = a.ServerID, sanitize(e.GetMessage())
	if err := a.Store.Events.Append(ctx, e); err != nil {
		a.Log.Warn("an event could not be recorded", "reason", e.GetReason(), "subject", e.GetSubjectName(), "err", err)
	}
}

// serverName is what users call this server.
func (p *plan) serverName() string {
	return p.st.Servers.Get(p.agent.ServerID).GetMeta().GetName()
}
