package qemu

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/argon-cluster/argon/internal/host/procstat"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// runControl queries and changes whether a guest's vCPUs run. It is safe for concurrent use.
type runControl struct {
	monitor *monitor
	// runState acts as a reader-writer lock. Querying or changing the run state takes it in shared
	// mode. withoutIothreads and tracker.Capture take it exclusively.
	runState *semaphore.Weighted

	mu       sync.Mutex
	pausedAt time.Time
}

func newRunControl(mon *monitor) *runControl {
	return &runControl{monitor: mon, runState: semaphore.NewWeighted(exclusiveWeight)}
}

// haltCheckDelay is how long Status waits for QEMU before it checks whether a signal has stopped the process.
const haltCheckDelay = time.Second

// Status returns the guest's run state, which is Halted if a signal has stopped QEMU.
func (r *runControl) Status(ctx context.Context) (s hypervisor.Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, hypervisor.StatusTimeout)
	defer cancel()
	var halted atomic.Bool
	defer time.AfterFunc(haltCheckDelay, func() {
		if procstat.Stopped(r.monitor.pid) {
			halted.Store(true)
			cancel()
		}
	}).Stop()
	err = r.withRunState(ctx, 1, func() (err error) {
		s, err = r.status(ctx)
		return err
	})
	if err != nil && halted.Load() {
		return hypervisor.Status{State: hypervisor.Halted}, nil
	}
	// QEMU queues its reply behind the events of a flood, so the guest that causes them could delay its own verdict.
	if crash := r.monitor.crash.Load(); crash != nil && errors.Is(err, context.DeadlineExceeded) {
		return hypervisor.Status{State: hypervisor.Crashed, Reason: *crash}, nil
	}
	return s, err
}

func (r *runControl) status(ctx context.Context) (hypervisor.Status, error) {
	var answer struct {
		Status string `json:"status"`
	}
	if err := r.monitor.execute(ctx, "query-status", &answer); err != nil {
		return hypervisor.Status{}, err
	}
	if crash := r.monitor.crash.Load(); crash != nil && (answer.Status == "running" || answer.Status == "paused") {
		return hypervisor.Status{State: hypervisor.Crashed, Reason: *crash}, nil
	}
	if r.monitor.poweredOff.Load() {
		return hypervisor.Status{State: hypervisor.ShutDown}, nil
	}
	if state, ok := runStates[answer.Status]; ok {
		return hypervisor.Status{State: state}, nil
	}
	if reason, ok := crashReasons[answer.Status]; ok {
		r.monitor.crash.CompareAndSwap(nil, &reason)
		return hypervisor.Status{State: hypervisor.Crashed, Reason: reason}, nil
	}
	reason, ok := pauseReasons[answer.Status]
	if !ok {
		reason = hypervisor.PauseReason(answer.Status)
	}
	return hypervisor.Status{State: hypervisor.Paused, Reason: reason}, nil
}

// runStates, crashReasons and pauseReasons translate QEMU's RunState (qapi/run-state.json). Any state not listed
// also counts as paused.
var (
	runStates = map[string]hypervisor.RunState{
		"running":        hypervisor.Running,
		"suspended":      hypervisor.Running, // the guest suspended itself
		"shutdown":       hypervisor.ShutDown,
		"inmigrate":      hypervisor.Receiving,
		"finish-migrate": hypervisor.Switchover,
		"postmigrate":    hypervisor.Migrated,
	}
	crashReasons = map[string]hypervisor.PauseReason{
		"internal-error": "internal-error",
		"guest-panicked": hypervisor.ByPanic,
		"watchdog":       hypervisor.ByWatchdog,
	}
	pauseReasons = map[string]hypervisor.PauseReason{
		"paused":    hypervisor.ByRequest,
		"io-error":  hypervisor.ByDisk,
		"prelaunch": hypervisor.NotStarted,
	}
)

// Resume starts the vCPUs. If the guest was paused by an I/O error, the failed request
// is retried.
func (r *runControl) Resume(ctx context.Context) error {
	return r.withRunState(ctx, 1, func() error { return r.monitor.execute(ctx, "cont", nil) })
}

// Pause stops the vCPUs.
func (r *runControl) Pause(ctx context.Context) error {
	r.mu.Lock()
	r.pausedAt = time.Now()
	r.mu.Unlock()
	return r.withRunState(ctx, 1, func() error { return r.monitor.execute(ctx, "stop", nil) })
}

// lastPause returns the time of the last call to Pause.
func (r *runControl) lastPause() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.pausedAt
}

// resumeUnless resumes the guest. It ignores a failure if the guest has entered the given run state
// in the meantime.
func (r *runControl) resumeUnless(ctx context.Context, state hypervisor.RunState) error {
	err := r.Resume(ctx)
	if err == nil {
		return nil
	}
	if now, serr := r.Status(ctx); serr == nil && now.State == state {
		return nil
	}
	return err
}
