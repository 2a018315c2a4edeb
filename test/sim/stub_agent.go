package sim

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/agent/reconcile"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// stubAgent replaces the real agent on most servers of a large simulated cluster. The stub is
// needed because two CPU cores cannot run 5,000 real agents, each of which tracks all servers. It
// writes the same workload records as a real agent.
type stubAgent struct {
	*server
	unanswered atomic.Int32 // unanswered counts consecutive jobs for which the catalog was unavailable.
	// wanted is the catalog revision that sync is waiting for. A signal on the poll channel makes
	// the stream request that revision, and the stream signals the advanced channel after each update.
	wanted         atomic.Int64
	poll, advanced chan struct{}

	mu sync.Mutex
	// revision is the catalog revision that the records reflect.
	revision int64
	machines map[string]*catalogv1.Machine
	volumes  map[string]*catalogv1.Volume
	// guests maps the running guests to their epochs.
	guests map[string]uint64
	// The busy map has an entry for each reconciliation task (job) that is running. The value is
	// true if the same task became due again while it was running.
	busy map[string]bool
}

// newStubAgent returns a stub agent with the guests that st assigns to the server.
func newStubAgent(on *server, st *catalog.State) *stubAgent {
	s := &stubAgent{server: on, guests: map[string]uint64{}, busy: map[string]bool{}}
	s.poll, s.advanced = make(chan struct{}, 1), make(chan struct{}, 1)
	for m := range st.MachinesOn(s.id) {
		s.guests[m.GetMeta().GetId()] = m.GetAssignment().GetEpoch()
		s.w.guests.begin(on, m.GetMeta().GetId())
	}
	return s
}

func (s *stubAgent) start(ctx context.Context) func(time.Duration) {
	s.machines, s.volumes, s.revision = nil, nil, 0
	s.loops.Go(func() { s.follow(ctx) })
	s.loops.Go(func() { s.work(ctx) })
	return func(time.Duration) {}
}

func (s *stubAgent) synced() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machines != nil
}

func (s *stubAgent) sync(ctx context.Context) error {
	revision, err := s.store.Revision(ctx)
	if err != nil {
		return err
	}
	s.wanted.Store(revision)
	notify(s.poll)
	for {
		s.mu.Lock()
		reached := s.revision >= revision
		s.mu.Unlock()
		if reached {
			return nil
		}
		select {
		case <-s.advanced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (s *stubAgent) endSuperseded() (kept []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, epoch := range s.guests {
		if a := s.machines[id].GetAssignment(); a.GetServerId() == s.id && a.GetEpoch() == epoch {
			kept = append(kept, id)
		} else {
			delete(s.guests, id)
		}
	}
	return kept
}

func (s *stubAgent) has(machineID string) bool {
	_, here := s.epochOf(machineID)
	return here
}

func (s *stubAgent) endGuests() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.guests)
}

func (s *stubAgent) anyAttachedVolume() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id := range s.guests { // Any guest will do.
		for _, v := range s.machines[id].GetSpec().GetVolumeIds() {
			return v
		}
	}
	return ""
}

// work reconciles the server with its records whenever they change.
func (s *stubAgent) work(ctx context.Context) {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	slots := make(chan struct{}, maxConcurrentJobs)
	for {
		select {
		case <-s.nudge:
		case <-ctx.Done():
			return
		}
		for _, j := range s.due() {
			jobs.Go(func() {
				slots <- struct{}{}
				err := j.run(ctx)
				s.pause(ctx, j, err)
				<-slots
				s.mu.Lock()
				missed := s.busy[j.id]
				delete(s.busy, j.id)
				s.mu.Unlock()
				if err != nil || missed {
					s.wake()
				}
			})
		}
	}
}

// pause waits after a reconciliation task has failed. As in the real agent, the delay increases
// each time that the catalog is unavailable.
func (s *stubAgent) pause(ctx context.Context, j job, err error) {
	if err == nil || ctx.Err() != nil {
		s.unanswered.Store(0)
		return
	}
	s.w.opts.Log.Debug("retrying simulated server job", "server", s.id, "job", j.id, "err", err)
	pause := retryAfter
	if catalog.Unavailable(err) {
		pause = reconcile.Pause(int(s.unanswered.Add(1)))
	}
	_ = backoff.Sleep(ctx, pause)
}

// maxConcurrentJobs limits concurrent machine starts and volume resyncs. A real server also starts
// only a few guests at a time.
const maxConcurrentJobs = 4

// retryAfter is the delay before a rejected catalog write is retried. It gives the watch time to
// deliver the newer record.
const retryAfter = 100 * time.Millisecond

type job struct {
	id  string
	run func(context.Context) error
}

// due returns the reconciliation tasks that are needed and not already running.
func (s *stubAgent) due() (jobs []job) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mayRun() || s.machines == nil {
		return nil // Wait for the lease and the records.
	}
	add := func(id string, run func(context.Context) error) {
		_, busy := s.busy[id]
		if s.busy[id] = busy; !busy {
			jobs = append(jobs, job{id: id, run: run})
		}
	}
	for id := range s.guests {
		if m := s.machines[id]; m.GetAssignment().GetServerId() != s.id || !record.ToRunHere(m) {
			delete(s.guests, id)
		}
	}
	for id, m := range s.machines {
		if m.GetAssignment().GetServerId() == s.id && record.ToRunHere(m) &&
			(s.guests[id] != m.GetAssignment().GetEpoch() || !record.Running(m)) {
			add(id, func(ctx context.Context) error { return s.run(ctx, m) })
		}
	}
	for id, v := range s.volumes {
		switch {
		case slices.ContainsFunc(v.GetReplicas(), func(r *argonv1.Replica) bool {
			return r.GetServerId() == s.id && (record.BeingRemoved(r) || record.BeingCreated(r))
		}):
			add(id, func(ctx context.Context) error { return s.reconcileReplica(ctx, id) })
		case s.shouldResync(v):
			add(id, func(ctx context.Context) error { return s.resync(ctx, v) })
		}
	}
	return jobs
}

// run attaches a machine's volumes and starts its guest.
func (s *stubAgent) run(ctx context.Context, m *catalogv1.Machine) (err error) {
	id, epoch := m.GetMeta().GetId(), m.GetAssignment().GetEpoch()
	if _, adopted := s.epochOf(id); !adopted || m.GetStatus().GetEpoch() != epoch {
		if m, err = s.report(ctx, m, argonv1.MachineState_MACHINE_STATE_STARTING); err != nil {
			return err
		}
		for _, v := range m.GetSpec().GetVolumeIds() {
			if err := s.attach(ctx, v, id); err != nil {
				return err
			}
		}
	}
	had, here := s.epochOf(id)
	if !here || had != epoch {
		// Start the guest unless it already runs in this epoch and only its status report has to be retried.
		if !s.mayRun() {
			return errors.New("server lease has expired")
		}
		s.w.guests.begin(s.server, id)
	}
	s.mu.Lock()
	s.guests[id] = epoch
	s.mu.Unlock()
	_, err = s.report(ctx, m, argonv1.MachineState_MACHINE_STATE_RUNNING)
	return err
}

func (s *stubAgent) epochOf(machineID string) (epoch uint64, here bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	epoch, here = s.guests[machineID]
	return epoch, here
}

// report writes a machine's status and returns the updated record.
func (s *stubAgent) report(ctx context.Context, m *catalogv1.Machine, state argonv1.MachineState) (*catalogv1.Machine, error) {
	next := proto.CloneOf(m)
	next.Status = &catalogv1.MachineStatus{
		State: state, ServerId: s.id, Epoch: m.GetAssignment().GetEpoch(), Starts: m.GetStatus().GetStarts(),
		Since: timestamppb.New(s.w.Now()),
	}
	if state == argonv1.MachineState_MACHINE_STATE_RUNNING {
		next.Status.Starts++
	}
	return next, s.store.Machines.Put(ctx, next)
}
