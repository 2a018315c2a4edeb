package catalog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/argon-cluster/argon/internal/catalog/etcdwatch"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// watchIdleTimeout is how long the etcd watch may be idle before the view requests a progress
	// notification. If the notification does not arrive within another watchIdleTimeout, the view
	// abandons the watch. This detects an etcd member that froze or lost power without causing a
	// connection error. The timeout is short because the view must learn of an expired lease well
	// within one lease period.
	watchIdleTimeout = time.Second
	// progressInterval is the time between repeated requests for a progress notification. The
	// request must be repeated because etcd ignores it while the watch is behind.
	progressInterval = 20 * time.Millisecond
	// pageSize is the number of records in the first page, and laterPageSize is the number in each
	// later page. Later pages are larger because etcd counts all remaining keys for every page.
	pageSize, laterPageSize = 2000, 10_000
)

// followBackoff is the backoff between attempts to follow the catalog.
var followBackoff = backoff.Exponential{Initial: 50 * time.Millisecond, Max: time.Second}

// retryBackoff returns followBackoff, shortened as far as the cluster's size allows, because frozen
// workloads wait for the view after an outage.
func (v *View) retryBackoff() backoff.Exponential {
	b := followBackoff
	if st := v.State(); st != nil {
		b.Max = min(b.Max, 250*time.Millisecond+time.Duration(st.Servers.Len())*time.Millisecond/2)
	}
	return b
}

// View maintains an up-to-date copy of the catalog for reconciliation loops. It is safe for
// concurrent use.
//
// Its state is a consistent snapshot that may be stale: while etcd is unavailable, the view does
// not change. It never moves backwards and never exposes part of a transaction.
type View struct {
	store           *Store
	log             *slog.Logger
	baseIdleTimeout time.Duration
	// source configures where the view gets the catalog. It is nil for a view that always holds the
	// full catalog.
	source *Source
	// progressRequests signals Run to ask etcd for a watch progress notification.
	progressRequests chan struct{}
	// lastError is the last error that Run logged, or "" while the view is healthy.
	lastError string
	// resumeAttempts counts the attempts to resume the watch from the current state; see
	// resumableState.
	resumeAttempts int
	lag            lag

	mu    sync.RWMutex
	state *State
	// lastHeard is the time of the last message from the catalog, including progress notifications.
	lastHeard time.Time
	// advanced is closed when state is replaced, and changed is closed when a record changes.
	advanced, changed chan struct{}
	// among holds the channels that ChangedAmong has returned. Each is closed when a record of one
	// of the requested kinds changes.
	among []kindsWaiter
	// waiters holds the callers that are waiting for a revision, in ascending order of revision.
	waiters []*revisionWaiter
	// ofVolume holds the channels of VolumeChanged, by volume ID.
	ofVolume map[string]chan struct{}
	// ended is closed when Run returns.
	ended chan struct{}
	feeds map[*Feed]struct{}
	// subscribers tracks the followers that Serve sends updates to.
	subscribers subscriberIndex
	roster      roster
	// updateSlots is a semaphore that limits how many catalog updates for followers are computed
	// concurrently. A follower's initial update is the most expensive kind, and must first acquire
	// a second semaphore, initialSlots. Ordinary updates therefore never queue behind more than a
	// few initial updates.
	updateSlots, initialSlots chan struct{}
	// wanted is the highest revision that a caller is waiting for. The "volumes" field counts the
	// unreleased Include calls for each volume, and the "whole" field counts the unreleased
	// HoldWhole calls.
	wanted   int64
	volumes  map[string]int
	whole    int
	sourceID string // see SourceID
}

// NewView returns a view. It is empty until Run has read the catalog.
func NewView(s *Store, log *slog.Logger) *View {
	turns := max(1, runtime.GOMAXPROCS(0)/2)
	return &View{
		store: s, log: log, baseIdleTimeout: watchIdleTimeout, progressRequests: make(chan struct{}, 1), lastHeard: time.Now(),
		ended: make(chan struct{}), volumes: map[string]int{}, ofVolume: map[string]chan struct{}{},
		advanced: make(chan struct{}), changed: make(chan struct{}), feeds: map[*Feed]struct{}{},
		subscribers: newSubscriberIndex(), updateSlots: make(chan struct{}, turns), initialSlots: make(chan struct{}, turns),
	}
}

// State returns the latest known state, or nil before the first read.
func (v *View) State() *State {
	st, _ := v.now()
	return st
}

// Changed returns a channel that is closed at the next change of a record. Call it before State to
// avoid missing a change.
func (v *View) Changed() <-chan struct{} {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.changed
}

// ChangedAmong is like Changed, for a loop that depends only on the given kinds. In a large
// cluster, records change hundreds of times per second.
func (v *View) ChangedAmong(kinds ...string) <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	i := slices.IndexFunc(v.among, func(w kindsWaiter) bool { return slices.Equal(w.kinds, kinds) })
	if i < 0 {
		i, v.among = len(v.among), append(v.among, kindsWaiter{kinds, make(chan struct{})})
	}
	return v.among[i].changed
}

// maxWatchedVolumes bounds the channels of VolumeChanged, because a confined server can make a caller wait for any ID.
const maxWatchedVolumes = 1 << 16

// VolumeChanged is like Changed, but the channel is normally closed only when the given volume's
// record or any lease changes. The volume's primary depends on nothing else. The filter matters because a
// volume's record changes whenever its generation advances, and one server can be the primary of
// hundreds of volumes.
func (v *View) VolumeChanged(id string) <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ofVolume[id] == nil {
		if len(v.ofVolume) >= maxWatchedVolumes {
			v.wakePrimaries(Changes{All: true})
		}
		v.ofVolume[id] = make(chan struct{})
	}
	return v.ofVolume[id]
}

// wakePrimaries closes the affected VolumeChanged channels. The caller must hold mu.
func (v *View) wakePrimaries(changes Changes) {
	if changes.Any(KindLease) {
		for _, changed := range v.ofVolume {
			close(changed)
		}
		clear(v.ofVolume)
	}
	for r := range changes.Refs {
		if changed := v.ofVolume[r.ID]; changed != nil && r.Kind == KindVolume {
			close(changed)
			delete(v.ofVolume, r.ID)
		}
	}
}

type kindsWaiter struct {
	kinds   []string
	changed chan struct{}
}

// Behind returns the time since the last message from the catalog, which bounds the staleness of
// State. Up to one second is normal, and more in a large cluster (see Timeout).
func (v *View) Behind() time.Duration {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return time.Since(v.lastHeard)
}

func (v *View) setLastHeard(at time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.lastHeard = at
}

// now returns the current state and a channel that is closed when a newer one is available.
func (v *View) now() (*State, <-chan struct{}) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.state, v.advanced
}

// Run reads the catalog and follows it until ctx is done. It retries after any failure of etcd or
// the connection, and reloads the catalog if the history it missed has been compacted.
func (v *View) Run(ctx context.Context) error {
	ended := make(chan struct{})
	defer close(ended)
	v.mu.Lock()
	v.ended = ended
	v.mu.Unlock()
	for failures := 1; ; failures++ {
		followed, err := v.followSource(ctx, v.pageTimeout(failures))
		if ctx.Err() != nil {
			return nil
		}
		if errors.Is(err, errOtherSource) {
			failures = 0
			continue
		}
		if followed {
			failures = 1
		}
		if err.Error() != v.lastError {
			v.lastError = err.Error()
			v.log.Warn("cannot follow the catalog (watch failed); retrying", "err", err)
		}
		if err := v.retryBackoff().Wait(ctx, failures); err != nil {
			return nil
		}
	}
}

// Timeout scales a timeout d, chosen for a small cluster with the default lease, to this cluster. An administrator
// lengthens the lease because servers or links are slow, and a request that always timed out on them would never
// succeed. Timeout returns d until the view has loaded the catalog.
func (v *View) Timeout(d time.Duration) time.Duration { return v.State().timeout(d) }

// WithTimeout is like context.WithTimeout, but scales the timeout as Timeout does.
func (v *View) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, v.Timeout(d))
}

// idleTimeout returns the watch idle timeout. It shrinks with a lease that is shorter than the default.
func (v *View) idleTimeout() time.Duration {
	timeout := v.Timeout(v.baseIdleTimeout)
	if st := v.State(); st != nil {
		share := float64(record.Lease(st.Cluster.GetSettings())) / float64(record.DefaultLease)
		return time.Duration(float64(timeout) * min(share, 1))
	}
	return timeout
}

// pageTimeout returns the timeout for reading one page of the catalog. It starts short, because a
// retry may reach a different etcd member.
func (v *View) pageTimeout(failures int) time.Duration {
	return min(watchIdleTimeout<<min(failures-1, 10), v.store.etcd.requestTimeout())
}

// follow loads the catalog if necessary and then applies changes until an error occurs. The boolean
// result reports whether the watch delivered anything.
func (v *View) follow(ctx context.Context, timeout time.Duration) (followed bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	st := v.resumableState()
	if st == nil {
		if st, err = v.load(ctx, timeout); err != nil {
			return false, err
		}
		if err := v.begin(st, time.Now()); err != nil {
			return false, err
		}
	}
	// Use a dedicated stream, because etcd sends a progress notification only when every watch on
	// the stream is up to date.
	watcher := NewWatcher(v.store.etcd.Client)
	defer watcher.Close()
	ctx = clientv3.WithRequireLeader(ctx)
	// Watch blocks until etcd responds, however long that takes.
	late := time.AfterFunc(v.idleTimeout(), cancel)
	// Start the watch at the last known revision, not at the next revision. The next revision may
	// not exist yet, and etcd sends no progress notifications to a watch that starts in the future.
	watch := watcher.Watch(ctx, statePrefix, clientv3.WithPrefix(), clientv3.WithRev(st.Revision))
	if !late.Stop() {
		// An unresponsive etcd is no reason to reload the catalog, which would slow the recovery from
		// a stall. Do not count this attempt.
		v.resumeAttempts = max(0, v.resumeAttempts-1)
		return false, fmt.Errorf("catalog: watch did not start within %s", v.idleTimeout())
	}
	quiet := time.NewTimer(v.idleTimeout())
	defer quiet.Stop()
	v.askProgress(ctx, watcher)
	asked := true
	// requests is nil while a progress request is unanswered. Further requests would be ignored too,
	// and sending them would slow down a watch that is already behind.
	var requests <-chan struct{}
	repeat := time.NewTimer(progressInterval)
	defer repeat.Stop()
	for {
		select {
		case res, ok := <-watch:
			if !ok {
				return followed, errors.New("catalog: watch closed")
			}
			res = etcdwatch.WithReason(res)
			if st, err = v.advance(st, res); err != nil {
				v.resumeAttempts = resumeAttemptsAfter(res)
				return followed, err
			}
			v.setLastHeard(time.Now())
			v.markHealthy()
			v.resumeAttempts = 0
			asked, followed = false, true
			if res.IsProgressNotify() {
				requests = v.progressRequests
			}
			if v.source != nil && !v.needsAll() {
				return followed, errOtherSource
			}
		case <-requests:
			v.askProgress(ctx, watcher)
			requests = nil
			repeat.Reset(progressInterval)
			continue
		case <-repeat.C:
			if requests = v.progressRequests; v.hasWaiters() {
				v.requestProgress(0)
			}
			continue
		case <-quiet.C:
			if asked {
				return followed, fmt.Errorf("catalog: no response from watch for %s", v.idleTimeout())
			}
			v.askProgress(ctx, watcher)
			asked = true
		}
		quiet.Reset(v.idleTimeout())
	}
}

// begin publishes a freshly loaded state that was current at the given time.
func (v *View) begin(st *State, at time.Time) error {
	if err := v.publish(st, Changes{All: true}); err != nil {
		return err
	}
	v.setLastHeard(at)
	v.markHealthy()
	return nil
}

func (v *View) markHealthy() {
	if v.lastError != "" {
		v.log.Info("following the catalog again", "revision", v.State().Revision)
		v.lastError = ""
	}
}

// maxResumeAttempts is the number of consecutive attempts to resume the watch before the catalog is
// reloaded.
const maxResumeAttempts = 2

// resumeAttemptsAfter returns the new value of resumeAttempts after etcd has ended the watch with
// response res. If the voter is merely stopping or has no leader, etcd's history is intact. The
// result is then 0, so that the watch resumes on the next voter. For any other cause the result is
// maxResumeAttempts, which forces a reload of the catalog.
func resumeAttemptsAfter(res clientv3.WatchResponse) int {
	if res.Err() != nil && res.CompactRevision == 0 {
		return 0
	}
	return maxResumeAttempts
}

// resumableState returns the state from which the watch can resume. Resuming avoids a reload, which
// takes seconds for a large catalog and makes all consumers start over.
//
// It returns nil if the view has no full state, or if earlier attempts to resume delivered nothing.
// In the latter case the view may have missed changes, or etcd may have been replaced.
func (v *View) resumableState() *State {
	st := v.State()
	if st == nil || st.ScopeServerID != "" || v.resumeAttempts >= maxResumeAttempts {
		v.resumeAttempts = 0
		return nil
	}
	v.resumeAttempts++
	return st
}

// askProgress requests a progress notification from the watch. A failed request is detected by the
// idle timeout.
func (v *View) askProgress(ctx context.Context, watcher clientv3.Watcher) {
	ctx, cancel := context.WithTimeout(ctx, progressInterval)
	defer cancel()
	if err := watcher.RequestProgress(ctx); err != nil && ctx.Err() == nil {
		v.log.Debug("catalog watch progress request failed", "err", err)
	}
}

// advance applies a watch response.
func (v *View) advance(st *State, res clientv3.WatchResponse) (*State, error) {
	if err := res.Err(); err != nil {
		return st, fmt.Errorf("catalog: watch: %w", err)
	}
	next := st.Clone()
	known := func(e *clientv3.Event) bool { return e.Kv.ModRevision <= st.Revision }
	switch res.Events = slices.DeleteFunc(res.Events, known); {
	case len(res.Events) > 0:
		// Use the last event's revision. The response header has etcd's latest revision, which a
		// lagging watch has not reached yet.
		next.Revision = res.Events[len(res.Events)-1].Kv.ModRevision
	case res.IsProgressNotify():
		next.Revision = max(st.Revision, res.Header.Revision)
	}
	for _, e := range res.Events {
		if err := next.apply(e.Type == clientv3.EventTypePut, e.Kv); err != nil {
			return st, err
		}
	}
	if next.Revision == st.Revision {
		return st, nil
	}
	return next, v.publish(next, changesOf(res.Events))
}

// load reads the whole catalog at one revision. timeout applies to the first page.
func (v *View) load(ctx context.Context, timeout time.Duration) (*State, error) {
	from, end := statePrefix, clientv3.GetPrefixRangeEnd(statePrefix)
	var st *State
	for {
		opts := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(pageSize)}
		if st != nil {
			opts = append(opts, clientv3.WithRev(st.Revision), clientv3.WithLimit(laterPageSize))
			timeout = v.store.etcd.requestTimeout()
		}
		page, cancel := context.WithTimeout(ctx, timeout)
		res, err := v.store.etcd.Get(page, from, opts...)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("catalog: load state: %w", err)
		}
		if st == nil {
			st = NewState()
			st.Revision = res.Header.Revision
		}
		for _, kv := range res.Kvs {
			if err := st.apply(true, kv); err != nil {
				return nil, err
			}
		}
		if !res.More {
			break
		}
		from = string(res.Kvs[len(res.Kvs)-1].Key) + "\x00"
	}
	if st.Cluster == nil {
		return nil, errNoCluster()
	}
	st.keepReadable(v.State())
	return st, nil
}

// publish makes st the current state. It rejects st if st is older than the current state. An older
// state can only come from a different etcd cluster or from a restored backup.
func (v *View) publish(st *State, changes Changes) error {
	if !changes.None() {
		v.lag.wait()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state != nil && st.Revision < v.state.Revision {
		return fmt.Errorf("catalog: etcd revision went back to %d from %d: if etcd was restored from a copy, restart argon on this server",
			st.Revision, v.state.Revision)
	}
	if st.ScopeServerID != "" && v.whole > 0 {
		return errOtherSource // a caller now needs the full catalog
	}
	v.logDamaged(v.state, st)
	v.subscribers.notify(v.state, st, changes)
	v.state = st
	v.store.etcd.settings.Store(st.Cluster.GetSettings())
	close(v.advanced)
	v.advanced = make(chan struct{})
	v.wakeWaiters(st.Revision)
	if !changes.None() {
		for f := range v.feeds {
			f.got.Add(changes)
		}
		close(v.changed)
		v.changed = make(chan struct{})
		v.wakePrimaries(changes)
		for i, w := range v.among {
			if changes.Any(w.kinds...) {
				close(w.changed)
				v.among[i].changed = make(chan struct{})
			}
		}
	}
	return nil
}
