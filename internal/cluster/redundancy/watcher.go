package redundancy

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// roundInterval is the delay between two rounds of probes.
	roundInterval = 5 * time.Second
	// A round probes batchSize servers at a time, and pauses for batchInterval between batches.
	batchSize     = 100
	batchInterval = time.Second
	// probeTimeout is the timeout for one TCP handshake. It is longer than the timeout for a
	// failover, because a false alarm costs more than a late one.
	probeTimeout = time.Second
	// After eventBurst rounds with events, one round in each eventInterval may record events.
	eventBurst    = 6
	eventInterval = 5 * time.Minute
	// maxNames is the number of servers that an event names.
	maxNames = 8
)

// networks maps the verdicts that mean a failure to the name of the failed network.
var networks = map[multipath.Verdict]string{multipath.AddressDown: "main", multipath.OtherDown: "data"}

// failures maps the ID of each server that responds on only one network to its verdict.
type failures map[string]multipath.Verdict

// Watcher probes both addresses of the other servers. All exported fields are required.
type Watcher struct {
	ServerID string
	// State returns the whole catalog.
	State func() *catalog.State
	Probe probeFunc
	Emit  func(*argonv1.Event)

	mu sync.Mutex
	// failed is the result of the last round. The map is replaced, and never modified.
	failed failures
}

// Unreachable returns the number of servers that respond only on their other network, keyed by the
// failed network: "main" or "data". It may be called while Run is running.
func (w *Watcher) Unreachable() map[string]int {
	counts := map[string]int{}
	for _, name := range networks {
		counts[name] = 0
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, v := range w.failed {
		counts[networks[v]]++
	}
	return counts
}

// Run probes the servers and records events until ctx is done, and returns ctx.Err(). Changes that
// exceed the rate limit are reported later, unless they have been reversed by then.
func (w *Watcher) Run(ctx context.Context) error {
	limit := rate.NewLimiter(rate.Every(eventInterval), eventBurst)
	var failed, reported failures
	for backoff.Sleep(ctx, roundInterval) == nil {
		st := w.State()
		if failed = w.round(ctx, st, failed); ctx.Err() != nil {
			break
		}
		w.mu.Lock()
		w.failed = failed
		w.mu.Unlock()
		events := w.changes(st, reported, failed)
		if len(events) > 0 && !limit.Allow() {
			continue
		}
		for _, e := range events {
			w.Emit(e)
		}
		reported = failed
	}
	return ctx.Err()
}

// round probes every server that has a lease. A server without a conclusive verdict keeps its
// previous one.
func (w *Watcher) round(ctx context.Context, st *catalog.State, previous failures) failures {
	failed := failures{}
	maps.Copy(failed, previous)
	maps.DeleteFunc(failed, func(id string, _ multipath.Verdict) bool { return !shareNetworks(st, w.ServerID, id) })
	var ids []string
	for id := range st.Leases.All() {
		if shareNetworks(st, w.ServerID, id) {
			ids = append(ids, id)
		}
	}
	var pause time.Duration
	for batch := range slices.Chunk(ids, batchSize) {
		if backoff.Sleep(ctx, pause) != nil {
			break
		}
		pause = batchInterval
		for i, v := range w.Probe.all(ctx, st, batch, probeTimeout) {
			if v == multipath.BothUp {
				delete(failed, batch[i])
			} else if v != multipath.Inconclusive {
				failed[batch[i]] = v
			}
		}
	}
	return failed
}

// changes returns at most one event about repairs and one about failures for each network.
func (w *Watcher) changes(st *catalog.State, before, now failures) (events []*argonv1.Event) {
	leader := st.Servers.Get(w.ServerID).GetMeta().GetName()
	add := func(severity argonv1.Severity, reason, format string, from, to failures) {
		for _, v := range slices.Sorted(maps.Keys(networks)) {
			var names []string
			for id := range from {
				if from[id] == v && to[id] != v && shareNetworks(st, w.ServerID, id) {
					names = append(names, st.Servers.Get(id).GetMeta().GetName())
				}
			}
			if len(names) > 0 {
				events = append(events, &argonv1.Event{
					Severity: severity, Kind: "cluster", SubjectId: st.Cluster.GetId(), SubjectName: st.Cluster.GetName(),
					Reason: reason, Message: fmt.Sprintf(format, leader, list(names), networks[v]),
				})
			}
		}
	}
	add(argonv1.Severity_SEVERITY_INFO, "link-restored", "%s reaches %s on the %s network again", before, now)
	add(argonv1.Severity_SEVERITY_WARNING, "link-failed", "%s cannot reach %s on the %s network; no redundant network is left", now, before)
	return events
}

// list sorts the names and joins the first maxNames of them.
func list(names []string) string {
	slices.Sort(names)
	if more := len(names) - maxNames; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNames], ", "), more)
	}
	return strings.Join(names, ", ")
}

// shareNetworks reports whether two different servers both have two networks.
func shareNetworks(st *catalog.State, a, b string) bool {
	return a != b && st.Servers.Get(a).GetDataAddress() != "" && st.Servers.Get(b).GetDataAddress() != ""
}

// probeFunc is the type of multipath.Monitor.Probe.
type probeFunc func(ctx context.Context, address, other string, timeout time.Duration) multipath.Verdict

// all probes the API ports of the given servers concurrently.
func (probe probeFunc) all(ctx context.Context, st *catalog.State, ids []string, timeout time.Duration) []multipath.Verdict {
	verdicts := make([]multipath.Verdict, len(ids))
	var probes sync.WaitGroup
	for i, id := range ids {
		s := st.Servers.Get(id)
		main, data := multipath.HostPort(s.GetAddress(), s.GetApiPort()), multipath.HostPort(s.GetDataAddress(), s.GetApiPort())
		probes.Go(func() { verdicts[i] = probe(ctx, main, data, timeout) })
	}
	probes.Wait()
	return verdicts
}
