package supervisor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/fdpass"
	"github.com/argon-cluster/argon/internal/host/proc"
)

// ErrNoSupervisor is returned when this process was not started by a supervisor or its supervisor
// has exited.
var ErrNoSupervisor = errors.New("no supervisor process is running")

// Client is the daemon's end of the connection. It also freezes the guests itself if the supervisor
// hangs. It is safe for concurrent use.
type Client struct {
	nc       *net.UnixConn
	reading  sync.WaitGroup
	backstop backstop
	features []string
	kept     fdStore

	sendMu sync.Mutex

	mu      sync.Mutex
	seq     uint64
	waiting map[uint64]chan response
	// running holds a channel for each guest that is known to be running. The channel is closed
	// when the guest exits.
	running map[string]chan struct{}
	exits   proc.Exits
	lost    chan struct{}
}

// Connect opens the connection that this process inherited from the supervisor.
func Connect(ctx context.Context) (*Client, error) {
	fd, err := strconv.Atoi(os.Getenv(fdEnv))
	if err != nil {
		return nil, fmt.Errorf("%s is not set: %w", fdEnv, ErrNoSupervisor)
	}
	// Child processes must inherit neither the variable nor the descriptor.
	_ = os.Unsetenv(fdEnv)
	unix.CloseOnExec(fd)
	nc, err := fdpass.Conn(os.NewFile(uintptr(fd), "supervisor connection"))
	if err != nil {
		return nil, err
	}
	c := newClient(nc)
	c.features = strings.Split(os.Getenv(featuresEnv), ",")
	err = c.inheritFiles(os.Getenv(storedFilesEnv))
	_, _ = os.Unsetenv(featuresEnv), os.Unsetenv(storedFilesEnv)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	// Learn which guests are already running.
	_, err = c.List(ctx)
	if err == nil {
		err = c.loadExits(ctx)
	}
	if err == nil {
		err = c.startBackstop(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func newClient(nc *net.UnixConn) *Client {
	c := &Client{nc: nc, waiting: map[uint64]chan response{}, running: map[string]chan struct{}{}, lost: make(chan struct{})}
	c.reading.Go(c.read)
	return c
}

// Lost returns a channel that is closed when the connection to the supervisor is lost. From then
// on, guests are no longer guaranteed to be fenced.
func (c *Client) Lost() <-chan struct{} { return c.lost }

// Close closes the connection.
func (c *Client) Close() error {
	err := c.nc.Close()
	c.backstop.close()
	c.kept.close()
	c.reading.Wait()
	return err
}

// Ready notifies the supervisor that the daemon has started. From then on, the daemon is restarted
// whenever it exits.
func (c *Client) Ready(ctx context.Context) error {
	_, err := c.call(ctx, request{Op: opReady})
	return err
}

// Status sends a one-line status to the service manager. serving indicates that startup is
// complete.
func (c *Client) Status(ctx context.Context, serving bool, text string) error {
	if !c.Supports("status") {
		return nil
	}
	_, err := c.call(ctx, request{Op: opStatus, Serving: serving, Text: text})
	return err
}

// SetDeadline sets the CLOCK_BOOTTIME time until which guests may run. It can only extend the
// deadline; use LimitDeadline to shorten it.
func (c *Client) SetDeadline(ctx context.Context, until time.Duration) error {
	defer c.backstop.expect(until)()
	_, err := c.call(ctx, request{Op: opDeadline, Until: until})
	return err
}

// LimitDeadline shortens the time for which guests may run. If the current deadline is later than
// the given deadline, the given deadline replaces it. The request is not sent to a supervisor that
// is too old to support it. Skipping the request is safe, because the daemon never gives such a
// supervisor a deadline that it would later need to shorten.
func (c *Client) LimitDeadline(ctx context.Context, until time.Duration) error {
	defer c.backstop.expect(until)()
	if !c.Supports("lower") {
		return nil
	}
	_, err := c.call(ctx, request{Op: opLower, Until: until})
	return err
}

// Guests returns the fencing state of all guests. A supervisor that is too old to freeze guests
// kills them instead, and reports none.
func (c *Client) Guests(ctx context.Context) ([]Guest, error) {
	if !c.Supports("freeze") {
		return nil, nil
	}
	a, err := c.call(ctx, request{Op: opGuests})
	return a.Fenced, err
}

// Permit lets each listed guest execute until the given CLOCK_BOOTTIME time even without a lease,
// and thaws it if necessary. It revokes the permits of all other guests. Permits outlive the
// daemon.
func (c *Client) Permit(ctx context.Context, until map[string]time.Duration) error {
	if !c.Supports("freeze") {
		return nil
	}
	if len(until) > 0 {
		defer c.backstop.expect(slices.Min(slices.Collect(maps.Values(until))))()
	}
	_, err := c.call(ctx, request{Op: opPermit, Permits: until})
	return err
}

// Resume makes the current lease cover a guest whose lease has lapsed, and thaws the guest. checked
// is the CLOCK_BOOTTIME time just before the caller read from the catalog that the guest is still
// assigned to this server. Resume returns ErrDeadline unless the server has held its lease without
// a break since then.
func (c *Client) Resume(ctx context.Context, id string, checked time.Duration) error {
	if _, err := c.call(ctx, request{Op: opResume, ID: id, Checked: checked}); err != nil {
		return fmt.Errorf("resume guest %s: %w", id, err)
	}
	return nil
}

// Start implements proc.Runner. It returns ErrDeadline if guests are not allowed to run because the
// server has no lease.
func (c *Client) Start(ctx context.Context, p proc.Process) (pid int, err error) {
	if len(p.Files)+len(p.Namespaces) > 0 && !c.Supports("parts") {
		return 0, fmt.Errorf("guest %s: cannot pass files or namespaces to the guest: %w", p.ID, ErrUnsupported)
	}
	// Track the guest before starting it. Otherwise the guest's exit notification could arrive
	// before the guest is tracked.
	gone := c.track(p.ID)
	a, err := c.call(ctx, request{Op: opStart, Process: &p})
	if err != nil {
		if !errors.Is(err, proc.ErrExists) {
			c.untrack(p.ID, gone)
		}
		return 0, fmt.Errorf("guest %s: %w", p.ID, err)
	}
	return a.PID, nil
}

// Kill implements proc.Runner.
func (c *Client) Kill(ctx context.Context, id string) error {
	_, err := c.call(ctx, request{Op: opKill, ID: id})
	return err
}

// Limit implements proc.Runner.
func (c *Client) Limit(ctx context.Context, id string, l cgroup.Limits) error {
	var err error
	switch {
	case c.Supports("limit"):
		_, err = c.call(ctx, request{Op: opLimit, ID: id, Limits: l})
	case l != (cgroup.Limits{}):
		err = fmt.Errorf("%w: %w", proc.ErrCannotLimit, ErrUnsupported)
	}
	if err != nil {
		return fmt.Errorf("set limits of guest %s: %w", id, err)
	}
	return nil
}

// About returns the supervisor's mechanisms for killing and limiting guests.
func (c *Client) About(ctx context.Context) (About, error) {
	if !c.Supports("about") {
		return About{Text: "process groups, no limits: " + ErrUnsupported.Error()}, nil
	}
	a, err := c.call(ctx, request{Op: opAbout})
	if err != nil {
		return About{}, err
	}
	if a.About == nil {
		return About{}, errors.New("supervisor request: empty response")
	}
	return *a.About, nil
}

// Keep stores a file in the supervisor's fd store under name, so that the next daemon inherits it.
// An example is a socket that must accept connections while no daemon is running.
func (c *Client) Keep(ctx context.Context, name string, f *os.File) error {
	err := ErrUnsupported
	if c.Supports("keep") {
		_, err = c.call(ctx, request{Op: opKeep, ID: name, file: f})
	}
	if err == nil {
		err = c.kept.putCopy(name, f)
	}
	if err != nil {
		return fmt.Errorf("store file descriptor %s: %w", name, err)
	}
	return nil
}

// Kept returns a duplicate of the file stored under name, or nil if there is none. The caller must
// close it.
func (c *Client) Kept(name string) *os.File { return c.kept.get(name) }

// Drop removes a file from the fd store.
func (c *Client) Drop(ctx context.Context, name string) error {
	if !c.Supports("keep") {
		return nil
	}
	c.kept.drop(name)
	_, err := c.call(ctx, request{Op: opDrop, ID: name})
	return err
}

// inheritFiles adopts the files that earlier daemons stored.
func (c *Client) inheritFiles(names string) error {
	if names == "" {
		return nil
	}
	var list []string
	if err := json.Unmarshal([]byte(names), &list); err != nil {
		return fmt.Errorf("parse names of stored file descriptors: %w", err)
	}
	for i, name := range list {
		fd := childFD + 1 + i
		unix.CloseOnExec(fd)
		if err := c.kept.put(name, os.NewFile(uintptr(fd), name)); err != nil {
			return err
		}
	}
	return nil
}

// Supports reports whether the supervisor, which may be older than the daemon, supports an optional
// feature.
func (c *Client) Supports(what string) bool { return slices.Contains(c.features, what) }

// SetServices sets the infrastructure processes that the supervisor keeps running; see
// proc.Services.Set. Services need no lease, are never fenced, and stop after the daemon and the guests.
func (c *Client) SetServices(ctx context.Context, group string, desired []proc.Service) (stopping []string, err error) {
	if !c.Supports("services") || group != "" && !c.Supports("groups") {
		return nil, ErrUnsupported
	}
	a, err := c.call(ctx, request{Op: opServices, Group: group, Services: desired})
	return a.Stopping, err
}

// List implements proc.Runner.
func (c *Client) List(ctx context.Context) ([]proc.Running, error) {
	a, err := c.call(ctx, request{Op: opList})
	if err != nil {
		return nil, err
	}
	for _, r := range a.Guests {
		c.track(r.ID)
	}
	return a.Guests, nil
}

// loadExits fetches the exits that occurred while no daemon was running.
func (c *Client) loadExits(ctx context.Context) error {
	if !c.Supports("exit") {
		return nil
	}
	a, err := c.call(ctx, request{Op: opExits})
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, one := range a.Exits {
		c.exits.Add(one)
	}
	return err
}

// Exit implements proc.Runner.
func (c *Client) Exit(id string) *proc.Exit {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.exits.Find(id)
}

// Done implements proc.Runner.
func (c *Client) Done(id string) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if gone := c.running[id]; gone != nil {
		return gone
	}
	gone := make(chan struct{})
	close(gone)
	return gone
}

func (c *Client) track(id string) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running[id] == nil {
		c.running[id] = make(chan struct{})
	}
	return c.running[id]
}

func (c *Client) untrack(id string, gone chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.running[id] == gone {
		delete(c.running, id)
		close(gone)
	}
}

func (c *Client) call(ctx context.Context, r request) (response, error) {
	reply := make(chan response, 1)
	c.mu.Lock()
	c.seq++
	r.Seq = c.seq
	c.waiting[r.Seq] = reply
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.waiting, r.Seq)
	}()
	line, err := json.Marshal(r)
	if err != nil {
		return response{}, fmt.Errorf("encode supervisor request: %w", err)
	}
	if len(line) >= maxLine {
		return response{}, fmt.Errorf("supervisor request is too large (%d bytes)", len(line))
	}
	c.sendMu.Lock()
	err = writeMessage(c.nc, append(line, '\n'), r.file)
	c.sendMu.Unlock()
	if err != nil {
		return response{}, fmt.Errorf("send supervisor request: %w: %w", ErrNoSupervisor, err)
	}
	select {
	case a := <-reply:
		return a, a.err()
	case <-c.lost:
		select {
		case a := <-reply: // The response arrived just before the connection closed.
			return a, a.err()
		default:
			return response{}, ErrNoSupervisor
		}
	case <-ctx.Done():
		return response{}, fmt.Errorf("wait for supervisor response: %w", ctx.Err())
	}
}

// read dispatches responses and exit notifications until the connection closes.
func (c *Client) read() {
	defer close(c.lost)
	in := lines(c.nc)
	for in.Scan() {
		var a response
		if err := json.Unmarshal(in.Bytes(), &a); err != nil {
			_ = c.nc.Close()
			return
		}
		c.backstop.report(a.Next)
		c.mu.Lock()
		if a.Exit != nil {
			c.exits.Add(*a.Exit)
		}
		if a.Exited != "" {
			if gone := c.running[a.Exited]; gone != nil {
				delete(c.running, a.Exited)
				close(gone)
			}
		} else if reply := c.waiting[a.Seq]; reply != nil {
			reply <- a
		}
		c.mu.Unlock()
	}
}
