package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"runtime/pprof"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/host/boottime"
)

// Options configures a World.
type Options struct {
	// Dir is the parent of the voters' data directories.
	Dir string
	// Network is the prefix of the voters' addresses, such as "127.77.1.".
	Network string
	// Servers is the number of simulated servers. Voters is the number of additional real servers:
	// 1, 3 or 5.
	Servers, Voters int
	// Agents is the number of servers that run the real agent, spread evenly. The others run stub
	// agents.
	Agents int
	// Confined removes the vote role from all simulated servers except the relays, which need it.
	// Each confined server has its own certificate and connections, and accesses the catalog
	// through typed RPCs instead of etcd.
	Confined bool
	// Unshared gives each server its own certificate and connections, even if the server is not
	// confined. That makes the results comparable with a run that sets Confined. Both Unshared and
	// Confined need two file descriptors for every pair of a server and a voter.
	Unshared bool
	// SeparateVoter runs the only voter in another process; see RunVoterProcess. Of the Settings, that voter gets only the lease.
	// Compress and the measurements of the voters do not cover it.
	SeparateVoter bool
	// Settings are the cluster's settings. Scrubbing is always disabled.
	Settings *argonv1.Settings
	// Heartbeat and Election are as in cluster.Options.
	Heartbeat, Election time.Duration
	Log                 *slog.Logger
}

const (
	// checkInterval is the polling interval for conditions.
	checkInterval = 20 * time.Millisecond
	// serversPerClient is the number of servers that share one etcd connection, to save file
	// descriptors.
	serversPerClient = 50
	// networkSize is the number of machines in each network.
	networkSize = 20
	// startBatchSize is the number of servers that start concurrently at the beginning.
	startBatchSize = 50
)

// World is a simulated cluster in this process. Its methods must be called from one goroutine.
type World struct {
	opts Options
	// The settled field is a context that is canceled once all voters have joined. The filled field
	// is a channel that is closed when the servers are up and the controller is allowed to start.
	settled context.Context
	settle  context.CancelFunc
	filled  chan struct{}
	// The running field is a context. Canceling it stops all servers.
	running context.Context
	end     context.CancelFunc

	clients []*clientv3.Client
	// The shared field is the etcd client to give to the next server. The sharers field counts all
	// servers that use a shared client.
	shared  *clientv3.Client
	sharers int
	// quiet suspends the servers' periodic writes.
	quiet    atomic.Bool
	renewals renewals
	guests   guests
	watch    *watch
	term     leaderTerm
	clock    clock
	stall    stall
	// process is nil unless Options.SeparateVoter is set.
	process *voterProcess

	mu      sync.RWMutex
	voters  []*voter
	servers map[string]*server
}

// Start creates an idle cluster, and returns when all servers and machines are running.
func Start(ctx context.Context, o Options) (*World, error) {
	w := newWorld(o)
	if err := w.begin(ctx); err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

func newWorld(o Options) *World {
	if o.Settings == nil {
		o.Settings = &argonv1.Settings{}
	}
	o.Settings.ScrubOff = true
	w := &World{opts: o, filled: make(chan struct{}), servers: map[string]*server{}, guests: guests{at: map[string]*server{}}}
	w.settled, w.settle = context.WithCancel(context.Background())
	w.running, w.end = context.WithCancel(pprof.WithLabels(context.Background(), pprof.Labels(partLabel, serversPart)))
	return w
}

func (w *World) begin(ctx context.Context) error {
	began := time.Now()
	step := func(what string) {
		w.opts.Log.Info("finished setup step", "what", what, "after", time.Since(began))
	}
	var err error
	withPartLabel(ctx, votersPart, func() { err = w.formVoters(ctx) })
	if err != nil {
		return err
	}
	w.settle()
	step("voters")
	st := SyntheticState(w.opts.Servers, networkSize)
	for i := catalog.DesiredRelays(w.opts.Servers + w.opts.Voters); i < w.opts.Servers; i++ {
		record.SetRole(st.Servers.Get(ID("s", i)), record.RoleVote, !w.opts.Confined)
	}
	if err := fill(ctx, w.store(), st); err != nil {
		return err
	}
	step("records")
	for i := range w.opts.Servers {
		s, err := w.add(ID("s", i), st, i*w.opts.Agents%w.opts.Servers < w.opts.Agents)
		if err != nil {
			return err
		}
		s.until.Store(int64(boottime.Now() + time.Hour)) // Pretend that the server has a lease.
	}
	if err := w.reportVolumeStatus(ctx, st); err != nil {
		return err
	}
	step("volume status")
	if err := w.startRelays(ctx); err != nil {
		return err
	}
	step("relays")
	w.quiet.Store(true)
	defer w.quiet.Store(false)
	for _, s := range w.servers { // Mark all servers as up first, so that those in later batches are not treated as lost.
		s.up.Store(true)
	}
	for ids := range slices.Chunk(slices.Sorted(maps.Keys(w.servers)), startBatchSize) {
		w.startServers(ids)
		if err := w.allLive(ctx, ids); err != nil {
			return err
		}
	}
	step("leases")
	withPartLabel(ctx, serversPart, func() { w.watch = startWatch(w) })
	close(w.filled)
	w.process.send(voterCommand{Filled: true, Up: slices.Collect(maps.Keys(w.servers))})
	return w.WaitForSteadyState(ctx)
}

// startRelays designates the lowest-numbered servers as relays, as in a cluster that has grown over
// time.
func (w *World) startRelays(ctx context.Context) error {
	var ids []string
	for i := range catalog.DesiredRelays(w.opts.Servers + w.opts.Voters) {
		ids = append(ids, ID("s", i))
		w.servers[ID("s", i)].life.Store(&w.running)
	}
	if len(ids) > 0 {
		if _, err := w.store().ChangeCluster(ctx, func(c *argonv1.Cluster) { c.RelayIds = ids }); err != nil {
			return err
		}
	}
	return w.firstVoter().view.Sync(ctx)
}

// WaitForSteadyState waits until the records show a healthy cluster and every machine's guest runs
// on its assigned server.
func (w *World) WaitForSteadyState(ctx context.Context) error {
	for {
		if _, err := w.Until(ctx, "the cluster is healthy", Tally.Healthy); err != nil {
			return err
		}
		missing := ""
		for id, m := range w.firstVoter().view.State().Machines.All() {
			if s := w.server(m.GetAssignment().GetServerId()); s == nil || !s.runs(id) {
				missing = id
				break
			}
		}
		if missing == "" {
			return nil
		}
		if err := backoff.Sleep(ctx, 10*checkInterval); err != nil {
			return fmt.Errorf("machine %s has no guest: %w", missing, err)
		}
	}
}

// reportVolumeStatus writes the status that the volumes' primaries would report.
func (w *World) reportVolumeStatus(ctx context.Context, st *catalog.State) error {
	var held []*argonv1.PrimaryStatus
	for v := range st.Volumes.Values() {
		if v.GetAttachment() != nil {
			held = append(held, serving(v.GetMeta().GetId()))
		}
	}
	for some := range slices.Chunk(held, 2*batch) {
		if err := w.store().PutVolumeStatus(ctx, some...); err != nil {
			return err
		}
	}
	return nil
}

// add creates a stopped server with the guests and replicas that st assigns to it.
func (w *World) add(id string, st *catalog.State, realAgent bool) (*server, error) {
	s := &server{w: w, id: id, nudge: make(chan struct{}, 1)}
	var err error
	withPartLabel(w.running, serversPart, func() { err = w.connect(s, st.Servers.Get(id)) })
	if err != nil {
		return nil, fmt.Errorf("connect server %s to the catalog: %w", id, err)
	}
	if realAgent {
		s.actor = newHost(s, st)
	} else {
		s.actor = newStubAgent(s, st)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.servers[id] = s
	return s, nil
}

// endpoints returns the voters' etcd endpoints. A real server would track them itself.
func (w *World) endpoints() (urls []string) {
	if w.process != nil {
		return []string{"https://" + net.JoinHostPort(w.process.Address, strconv.Itoa(ports.Etcd))}
	}
	for _, v := range w.voters {
		address, ports := v.member.Address()
		urls = append(urls, "https://"+net.JoinHostPort(address, strconv.Itoa(ports.Etcd)))
	}
	return urls
}

// allLive waits until a voter sees the servers' leases and the servers have received the catalog.
func (w *World) allLive(ctx context.Context, ids []string) error {
	for _, id := range ids {
		for !w.firstVoter().view.State().Leases.Has(id) || !w.servers[id].actor.synced() {
			if err := backoff.Sleep(ctx, checkInterval); err != nil {
				return fmt.Errorf("wait for server %s to come up: %w", id, err)
			}
		}
	}
	return nil
}

func (w *World) startServers(ids []string) {
	withPartLabel(w.running, serversPart, func() {
		for _, id := range ids {
			w.servers[id].start()
		}
	})
}

// stopServers stops all simulated servers.
func (w *World) stopServers() {
	w.end()
	if w.watch != nil {
		w.watch.loop.Wait()
	}
	for _, s := range w.servers {
		s.loops.Wait()
	}
	for _, cli := range w.clients {
		_ = cli.Close()
	}
	w.mu.Lock() // The voters still probe the servers.
	defer w.mu.Unlock()
	w.servers, w.clients, w.shared, w.guests.at = nil, nil, nil, nil
}

// Close stops all simulated servers and voters.
func (w *World) Close() {
	w.stopServers()
	for _, v := range w.voters {
		v.endLoops()
	}
	for _, v := range w.voters { // Stop the voters one at a time, so that each can transfer etcd leadership to a running one.
		_ = v.member.Stop()
	}
	w.settle()
	w.process.close()
}

func (w *World) store() *catalog.Store { return w.anyVoter().member.Store() }

// anyVoter returns a random running voter.
func (w *World) anyVoter() *voter {
	w.mu.RLock()
	defer w.mu.RUnlock()
	return w.voters[rand.IntN(len(w.voters))]
}

// firstVoter returns the first running voter. Unlike anyVoter, it returns the same voter until that
// voter stops.
func (w *World) firstVoter() *voter {
	w.mu.RLock()
	defer w.mu.RUnlock()
	return w.voters[0]
}

// voter returns the running voter with the given ID, or nil if there is none.
func (w *World) voter(id string) *voter {
	w.mu.RLock()
	defer w.mu.RUnlock()
	if w.process != nil && id == w.process.ID { // The member in this process serves the catalog in its place.
		return w.voters[0]
	}
	if i := slices.IndexFunc(w.voters, func(v *voter) bool { return v.member.ID() == id }); i >= 0 {
		return w.voters[i]
	}
	return nil
}

func (w *World) server(id string) *server {
	w.mu.RLock()
	defer w.mu.RUnlock()
	return w.servers[id]
}

// reaches reports whether a server is reachable.
func (w *World) reaches(serverID string) bool {
	s := w.server(serverID)
	return s != nil && s.up.Load()
}

// guests tracks where each machine's guest was last started.
type guests struct {
	mu         sync.Mutex
	at         map[string]*server
	starts     int
	violations []string
}

// begin records the start of a guest. It records a violation if another guest of the same machine
// is still running.
func (g *guests) begin(s *server, machineID string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if before := g.at[machineID]; before != nil && before != s && before.runs(machineID) {
		g.violations = append(g.violations, fmt.Sprintf("machine %s was started on %s while it ran on %s", machineID, s.id, before.id))
	}
	g.at[machineID] = s
	g.starts++
}

// resume records that a server has resumed the guests of the given machines. It records a violation
// for each machine that another server has started in the meantime.
func (g *guests) resume(s *server, machineIDs []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, id := range machineIDs {
		if last := g.at[id]; last != s {
			g.violations = append(g.violations, fmt.Sprintf("machine %s was resumed on %s after it was started on %s", id, s.id, last.id))
		}
	}
}

// GuestStarts returns the total number of guests that were started.
func (w *World) GuestStarts() int {
	w.guests.mu.Lock()
	defer w.guests.mu.Unlock()
	return w.guests.starts
}

// Check verifies the invariant that no machine ever ran on two servers at once.
func (w *World) Check() error {
	w.guests.mu.Lock()
	defer w.guests.mu.Unlock()
	var errs []error
	for _, twice := range w.guests.violations {
		errs = append(errs, errors.New(twice))
	}
	return errors.Join(errs...)
}

// GracePeriod returns how long the leader delays failovers after the servers have started.
func (w *World) GracePeriod() time.Duration {
	return controller.GracePeriod(w.firstVoter().view.State())
}
