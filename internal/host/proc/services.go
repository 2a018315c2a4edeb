package proc

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// Service specifies a long-running infrastructure process, such as a storage daemon. Unlike a
// Process, it stays in its parent's cgroup and is restarted whenever it exits.
type Service struct {
	ID string `json:"id"`
	// Command is the executable and its arguments.
	Command []string `json:"command"`
	// LogDir is the directory of the rotating files that receive stdout and stderr.
	LogDir string `json:"log_dir"`
}

const (
	// serviceStopTimeout is the time between SIGTERM and SIGKILL.
	serviceStopTimeout = 5 * time.Second
	// serviceStableTime is how long a service must run for its restart backoff to reset.
	serviceStableTime = time.Minute
)

var serviceBackoff = backoff.Exponential{Initial: 500 * time.Millisecond, Max: 30 * time.Second}

// ServiceRunner runs services that outlive the calling process and are never fenced.
type ServiceRunner interface {
	// SetServices is like Services.Set.
	SetServices(ctx context.Context, group string, desired []Service) (stopping []string, err error)
}

// AwaitServices returns once only the desired services of a group run.
func AwaitServices(ctx context.Context, r ServiceRunner, group string, desired []Service) error {
	const interval = 200 * time.Millisecond
	for {
		stopping, err := r.SetServices(ctx, group, desired)
		if err != nil || len(stopping) == 0 {
			return err
		}
		if err := backoff.Sleep(ctx, interval); err != nil {
			return fmt.Errorf("stop %s: %w", strings.Join(stopping, ", "), err)
		}
	}
}

// Services keeps a set of services running. It is safe for concurrent use.
type Services struct {
	thread *Thread
	env    []string
	log    *slog.Logger

	mu      sync.Mutex
	running map[string]*runningService
}

type runningService struct {
	Service
	group string
	stop  context.CancelFunc
	done  chan struct{}
}

// NewServices returns an empty set. The kernel kills its processes when thread exits.
func NewServices(thread *Thread, env []string, log *slog.Logger) *Services {
	return &Services{thread: thread, env: env, log: log, running: map[string]*runningService{}}
}

// Set starts and stops services so that exactly the desired ones of a group run, and restarts a service whose
// command has changed. IDs must be unique across groups. Set returns the IDs of the services that are still
// stopping, without waiting for them. The caller must repeat the call until there are none.
func (s *Services) Set(group string, desired []Service) (stopping []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, r := range s.running {
		matches := func(d Service) bool { return d.ID == id && slices.Equal(d.Command, r.Command) }
		if r.group == group && !slices.ContainsFunc(desired, matches) {
			r.Command = nil // A stopping service matches no later request.
			r.stop()
			if chans.IsClosed(r.done) {
				delete(s.running, id)
			} else {
				stopping = append(stopping, id)
			}
		}
	}
	for _, d := range desired {
		if s.running[d.ID] != nil || len(d.Command) == 0 {
			continue
		}
		ctx, stop := context.WithCancel(context.Background())
		done := make(chan struct{})
		s.running[d.ID] = &runningService{Service: d, group: group, stop: stop, done: done}
		go func() {
			defer close(done)
			s.supervise(ctx, d)
		}()
	}
	return stopping
}

// Close stops all services and waits until they have exited.
func (s *Services) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.running {
		r.stop()
	}
	for _, r := range s.running {
		<-r.done
	}
}

func (s *Services) supervise(ctx context.Context, service Service) {
	for failures := 1; ; failures++ {
		began := time.Now()
		err := s.run(ctx, service)
		if ctx.Err() != nil {
			return
		}
		if time.Since(began) > serviceStableTime {
			failures = 1
		}
		s.log.Warn("service exited; restarting", "id", service.ID, "err", err, "log", service.LogDir)
		if serviceBackoff.Wait(ctx, failures) != nil {
			return
		}
	}
}

func (s *Services) run(ctx context.Context, service Service) error {
	output := logfile.New(service.LogDir, io.Discard)
	defer output.Close()
	cmd := exec.CommandContext(ctx, service.Command[0], service.Command[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = s.env, output, output
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = serviceStopTimeout
	if err := s.thread.Do(cmd.Start); err != nil {
		return fmt.Errorf("start %s: %w", service.Command[0], err)
	}
	return cmd.Wait()
}
