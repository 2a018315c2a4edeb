package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/hypercall"
	"github.com/argon-cluster/argon/internal/hypervisor/xen/xl"
)

const (
	// runDir holds the files below, and one empty file for each tracked domain. It belongs to the
	// host instead of a server, as the domains do.
	runDir = "/run/argon-xen"
	// ownerFile is locked by the process that fences the host's domains, and holds its PID.
	ownerFile = runDir + "/owner"
	// timerFile holds the number of the watchdog timer, so that the next owner can take it over.
	timerFile = runDir + "/watchdog"

	interval       = 100 * time.Millisecond
	destroyTimeout = 2 * time.Minute
)

// Fence fences the domains of this host. It is safe for concurrent use.
type Fence struct {
	host *xenHost
	stop context.CancelFunc
	done chan struct{}

	mu       sync.Mutex
	enforcer enforcer
	failing  bool
}

// Start starts fencing, and destroys the domains that an earlier supervisor has left. It fails if
// another process fences this host. The Fence runs until Close, even if ctx is done.
func Start(ctx context.Context, log *slog.Logger) (*Fence, error) {
	ctx = context.WithoutCancel(ctx)
	h, err := openHost(ctx, log)
	if err != nil {
		return nil, fmt.Errorf("start fencing of Xen domains: %w", err)
	}
	f := &Fence{host: h, done: make(chan struct{}), enforcer: enforcer{host: h, now: boottime.Now}}
	ctx, f.stop = context.WithCancel(ctx)
	f.enforce()
	go func() {
		defer close(f.done)
		for backoff.Sleep(ctx, interval) == nil {
			f.enforce()
		}
	}()
	return f, nil
}

// SetDeadlines replaces the deadlines, which are keyed by process ID. They are in force when it
// returns.
func (f *Fence) SetDeadlines(until map[string]time.Duration) {
	deadlines := make(map[hypercall.UUID]time.Duration, len(until))
	for id, deadline := range until {
		deadlines[UUID(id)] = deadline
	}
	f.mu.Lock()
	f.enforcer.deadlines = deadlines
	f.mu.Unlock()
	f.enforce()
}

func (f *Fence) enforce() {
	f.mu.Lock()
	err, wasFailing := f.enforcer.enforce(), f.failing
	f.failing = err != nil
	f.mu.Unlock()
	if err != nil && !wasFailing {
		f.host.log.Error("failed to fence Xen domains; Xen's watchdog may reset this server", "err", err)
	}
}

// Close destroys the remaining domains and stops fencing.
func (f *Fence) Close() {
	f.stop()
	<-f.done
	f.SetDeadlines(nil)
	f.host.destroyers.Wait()
	_ = f.host.Close()
	_ = f.host.lock.Close()
}

// Owner returns the PID of the process that last started fencing, or 0 if there is none.
func Owner() int { return readNumber(ownerFile) }

// AwaitTracked waits until the fence covers a new domain. The domain must stay paused until then.
func AwaitTracked(ctx context.Context, d hypercall.Domain) error {
	for {
		if _, err := os.Stat(markPath(domainKey{d.ID, d.UUID})); err == nil {
			return nil
		}
		if err := backoff.Sleep(ctx, interval/10); err != nil {
			return fmt.Errorf("wait for the supervisor to fence domain %d: %w", d.ID, err)
		}
	}
}

func markPath(d domainKey) string { return fmt.Sprintf("%s/%s.%d", runDir, d.uuid, d.id) }

func readNumber(path string) int {
	text, _ := os.ReadFile(path)
	n, _ := strconv.Atoi(string(text))
	return n
}

// xenHost implements host with the real hypervisor.
type xenHost struct {
	*hypercall.Client
	ctx   context.Context // for the destroyers
	log   *slog.Logger
	lock  *os.File
	timer uint32

	destroyers sync.WaitGroup
	destroying sync.Map // the set of IDs that have a destroyer
}

func openHost(ctx context.Context, log *slog.Logger) (_ *xenHost, err error) {
	h := &xenHost{ctx: ctx, log: log}
	if err := os.MkdirAll(runDir, 0o700); err != nil {
		return nil, err
	}
	if h.lock, err = os.OpenFile(ownerFile, os.O_RDWR|os.O_CREATE, 0o600); err != nil {
		return nil, err
	}
	if unix.Flock(int(h.lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		return nil, errors.Join(errors.New("another server on this host manages Xen"), h.lock.Close())
	}
	if h.Client, err = hypercall.Open(); err != nil {
		return nil, errors.Join(err, h.lock.Close())
	}
	if err = h.claimTimer(); err == nil {
		err = os.WriteFile(ownerFile, fmt.Append(nil, os.Getpid()), 0o600)
	}
	if err != nil {
		return nil, errors.Join(err, h.Close(), h.lock.Close())
	}
	return h, nil
}

// claimTimer allocates a watchdog timer, or takes over that of an earlier supervisor. The latter
// keeps running until that supervisor's domains are paused.
func (h *xenHost) claimTimer() (err error) {
	if h.timer = uint32(readNumber(timerFile)); h.timer != 0 {
		return nil
	}
	if h.timer, err = h.SetWatchdog(0, uint32(idleTimeout/time.Second)); err != nil {
		return err
	}
	return os.WriteFile(timerFile, fmt.Append(nil, h.timer), 0o600)
}

func (h *xenHost) setWatchdog(timeout time.Duration) error {
	_, err := h.SetWatchdog(h.timer, uint32(timeout/time.Second))
	return err
}

func (h *xenHost) setTracked(d domainKey, tracked bool) error {
	if tracked {
		return os.WriteFile(markPath(d), nil, 0o600)
	}
	return os.Remove(markPath(d))
}

func (h *xenHost) destroy(id hypercall.ID) {
	if _, started := h.destroying.LoadOrStore(id, true); started {
		return
	}
	h.destroyers.Go(func() {
		defer h.destroying.Delete(id)
		ctx, cancel := context.WithTimeout(h.ctx, destroyTimeout)
		defer cancel()
		err := xl.Run(ctx, "destroy", id.String())
		if _, gone := h.Domain(id); gone == nil {
			h.log.Warn("failed to destroy Xen domain; it stays paused", "domain", id, "err", err)
			_ = backoff.Sleep(ctx, 5*time.Second) // The next enforcement retries.
		}
	})
}
