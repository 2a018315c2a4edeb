package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// Server is one `argon server` and all its processes. It is safe for concurrent use.
type Server struct {
	*serverState
	cluster *Cluster

	mu sync.Mutex
	// exited is closed once the server's supervisor has exited and the current process has reaped
	// it. The channel is nil if another process started the server.
	exited chan struct{}
}

// LogPath returns the file that receives the server's output. It is never on a simulated disk that
// may fill up or lose power.
func (s *Server) LogPath() string {
	if s.cluster.state.Disk > 0 {
		return s.Dir + ".log"
	}
	return filepath.Join(s.Dir, "server.log")
}

// Client returns a client for the server's admin socket. The caller must close it.
func (s *Server) Client() (*client.Client, error) {
	return client.Dial(client.Options{Socket: client.SocketPath(s.Dir)})
}

// Start starts the server and returns once its API responds.
func (s *Server) Start(ctx context.Context) error {
	running, err := processesOf(s.Dir)
	if err != nil {
		return err
	}
	if len(running) > 0 {
		return fmt.Errorf("dev server %s is already running", s.Name)
	}
	if err := s.spawn(); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return s.waitForAPI(ctx)
}

func (s *Server) spawn() error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	log, err := os.OpenFile(s.LogPath(), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	args := append([]string{s.cluster.state.Binary, "server", "--dir", s.Dir, "--address", s.Address}, s.cluster.state.Flags...)
	// Use a new session so that Ctrl-C in the terminal does not reach the server.
	attr := &syscall.SysProcAttr{Setsid: true}
	if s.cluster.state.Disk > 0 {
		args, attr.Unshareflags = s.onOwnDisk(args), syscall.CLONE_NEWNS
	}
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = append(append(os.Environ(), s.cluster.state.Env...), markEnv+"="+s.Dir)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = attr
	start := cmd.Start
	if n := s.cluster.network; n != nil {
		start = func() error { return n.in(n.namespace(s.Name), cmd.Start) }
	}
	if err := start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	s.mu.Lock()
	s.exited = exited
	s.mu.Unlock()
	go func() {
		_ = cmd.Wait() // The error is ignored: either this package killed the server, or the server's log has the reason.
		close(exited)
	}()
	return nil
}

// Kill sends SIGKILL to all the server's processes at once. If any components are given in parts,
// only their processes are killed.
func (s *Server) Kill(ctx context.Context, parts ...Part) error {
	if len(parts) == 0 {
		parts = Parts
	}
	if err := kill(ctx, s.Dir, parts); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	if slices.Contains(parts, Supervisor) {
		s.reap()
	}
	return nil
}

// reap waits for the server's supervisor to exit, if the supervisor is a child of the current
// process.
func (s *Server) reap() {
	s.mu.Lock()
	exited := s.exited
	s.exited = nil
	s.mu.Unlock()
	if exited != nil {
		<-exited
	}
}

// Pause sends SIGSTOP to all the server's processes. If any components are given in parts, only
// their processes are stopped. The server becomes unresponsive but does not exit.
func (s *Server) Pause(ctx context.Context, parts ...Part) error {
	if len(parts) == 0 {
		parts = Parts
	}
	frozen, err := freeze(ctx, s.Dir, parts)
	if err == nil && len(frozen) == 0 {
		err = errors.New("not running")
	}
	if err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return nil
}

// Resume resumes a paused server.
func (s *Server) Resume() error {
	if err := thaw(s.Dir); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return nil
}

// Reload makes the supervisor replace the daemon, as after an upgrade.
func (s *Server) Reload() error {
	found, err := processesOf(s.Dir)
	for _, p := range found {
		if p.part == Supervisor {
			err = errors.Join(err, signal(p, s.Dir, unix.SIGHUP))
		}
	}
	if err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return nil
}

// Stop asks the supervisor to stop the server gracefully, as in a host shutdown, and waits until
// all its processes have exited.
func (s *Server) Stop(ctx context.Context) error {
	found, err := processesOf(s.Dir)
	for _, p := range found {
		if p.part == Supervisor {
			err = errors.Join(err, signal(p, s.Dir, unix.SIGTERM))
		}
	}
	for err == nil && len(found) > 0 {
		if err = backoff.Sleep(ctx, stopPoll); err == nil {
			found, err = processesOf(s.Dir)
		}
	}
	if err != nil {
		return fmt.Errorf("dev server %s: stop: %w", s.Name, err)
	}
	s.reap()
	return nil
}

// stopPoll is the interval for checking whether a server has stopped.
const stopPoll = 20 * time.Millisecond

// Condition returns the state of the server's processes: "running", "paused" if at least one is
// paused, or "stopped".
func (s *Server) Condition() (string, error) {
	found, err := processesOf(s.Dir)
	switch {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "stopped", nil
	case slices.ContainsFunc(found, func(p process) bool { return p.state == 'T' || p.state == 't' }):
		return "paused", nil
	}
	return "running", nil
}

// PIDs returns the PIDs of the live processes of one of the server's components, such as the
// supervisor.
func (s *Server) PIDs(part Part) ([]int, error) {
	found, err := processesOf(s.Dir)
	var pids []int
	for _, p := range found {
		if p.part == part {
			pids = append(pids, p.pid)
		}
	}
	return pids, err
}

// Cut disconnects the server from the main network, in both directions.
func (s *Server) Cut(ctx context.Context) error { return s.setLink(ctx, false) }

// Heal undoes Cut.
func (s *Server) Heal(ctx context.Context) error { return s.setLink(ctx, true) }

// CutDataLink permanently disconnects the server's eth1, its link to the second network.
func (s *Server) CutDataLink(ctx context.Context) error {
	if err := s.needNetwork(); err != nil {
		return err
	}
	return s.cluster.network.setLink(ctx, s.LANCable(), false)
}

func (s *Server) setLink(ctx context.Context, up bool) error {
	if err := s.needNetwork(); err != nil {
		return err
	}
	if err := s.cluster.network.setLink(ctx, s.Name, up); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return s.cluster.save(func() { s.IsCut = !up })
}

// Mute drops all packets from this server to another. Muting both directions partitions the pair.
func (s *Server) Mute(ctx context.Context, to *Server) error {
	if err := s.needNetwork(); err != nil {
		return err
	}
	if err := s.cluster.network.blackhole(ctx, s.Name, to.Address); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return s.cluster.save(func() {
		if !slices.Contains(s.CutFrom, to.Name) {
			s.CutFrom = append(s.CutFrom, to.Name)
		}
	})
}

// Unmute undoes Mute.
func (s *Server) Unmute(ctx context.Context, to *Server) error {
	if !slices.Contains(s.CutFrom, to.Name) {
		return nil
	}
	if err := s.cluster.network.removeBlackhole(ctx, s.Name, to.Address); err != nil {
		return fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return s.cluster.save(func() {
		s.CutFrom = slices.DeleteFunc(s.CutFrom, func(name string) bool { return name == to.Name })
	})
}

// Received returns the total number of bytes that the server has received since the cluster was
// created.
func (s *Server) Received(ctx context.Context) (uint64, error) { return s.ReceivedBy(ctx, "eth0") }

// ReceivedBy is like Received for one link: eth0, or eth1 for the second network.
func (s *Server) ReceivedBy(ctx context.Context, device string) (uint64, error) {
	if err := s.needNetwork(); err != nil {
		return 0, err
	}
	n, err := s.cluster.network.received(ctx, s.Name, device)
	if err != nil {
		return 0, fmt.Errorf("dev server %s: %w", s.Name, err)
	}
	return n, nil
}

func (s *Server) needNetwork() error {
	if s.cluster.network == nil {
		return fmt.Errorf("dev server %s has no network namespace: the cluster was started without --netns", s.Name)
	}
	return nil
}

// Command returns an unstarted argon CLI command that targets this server.
func (s *Server) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, s.cluster.state.Binary, args...)
	cmd.Env = append(os.Environ(), "ARGON_DIR="+s.Dir, "ARGON_SERVER=")
	return cmd
}

// Exec runs an argon CLI command against this server and returns its stdout. An error includes its
// stderr.
func (s *Server) Exec(ctx context.Context, args ...string) (string, error) {
	cmd := s.Command(ctx, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return string(out), fmt.Errorf("argon %s on %s: %w: %s", strings.Join(args, " "), s.Name, err, strings.TrimSpace(stderr.String()))
	}
	return string(out), nil
}

func (s *Server) join(ctx context.Context, address, token string) error {
	api, err := s.Client()
	if err != nil {
		return err
	}
	defer api.Close()
	_, err = api.Cluster.Join(ctx, &argonv1.JoinRequest{
		Address: address, Token: token, ServerName: s.Name, Zone: s.Zone, DataAddress: s.DataAddress, Witness: s.Witness,
	})
	if err != nil {
		return s.wrapError("join", err)
	}
	return nil
}

// wrapError wraps err with the server's name and the path of its log.
func (s *Server) wrapError(what string, err error) error {
	return fmt.Errorf("dev server %s: %s: %w (see %s)", s.Name, what, err, s.LogPath())
}
