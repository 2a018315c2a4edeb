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
	"google.golang.org/grpc/metadata"

	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// silence is how long nothing may come from the watch until it is asked
	// how far it is, and then until it is given up: an etcd may be frozen, or
	// its host have lost its power, and nothing tells so. A lease that has
	// ended must show in a view well within the next lease.
	silence = time.Second
	// askEvery is how often a watch is asked again how far it is: the answer
	// is left out while it is behind.
	askEvery = 20 * time.Millisecond
	// pageSize is how many records are read at first, and laterPages how many once etcd has answered: for
	// each page it counts all that is left.
	pageSize, laterPages = 2000, 10_000
)

// pauses are those between the tries to follow the catalog.
var pauses = backoff.Pauses{First: 50 * time.Millisecond, Longest: time.Second}

// View keeps a copy of the catalog up to date, for loops that compare what
// should be with what is. Safe for concurrent use.
//
// What it shows is true of some instant, and may be of an old one: while etcd
// is away, the view stays as it is. It never goes back, and no change is shown
// by half.
type View struct {
	store   *Store
	log     *slog.Logger
	silence time.Duration
	// source is nil for a view that always has everything.
	source *Source
	// ask makes Run ask the watch how far it is.
	ask chan struct{}
	// trouble is what Run has complained of last; empty while all is well.
	trouble string
	// vain counts the tries to go on from what is known; see known.
	vain int
	lag  lag

	mu    sync.RWMutex
	state *State
	// heard is when the catalog last told anything, if only that there is no news.
	heard time.Time
	// advanced is closed when state is replaced, changed when a record is.
	advanced, changed chan struct{}
	// among are closed when a record of their kinds is.
	among []kindsWaiter
	// ofVolume are by the volume's id: see VolumeChanged.
	ofVolume map[string]chan struct{}
	// ended is closed when Run has.
	ended chan struct{}
	feeds map[*Feed]struct{}
	// audience are those whom Serve tells.
	audience audience
	roster   roster
	// turns bounds for how many of them it is found out at once what is new. Those who begin, which takes
	// longest, queue for firstTurns before: the others wait behind few of them.
	turns, firstTurns chan struct{}
	// wanted is the highest revision that somebody waits for, volumes counts who wants
	// which volumes (Include), and whole who needs everything (HoldWhole).
	wanted  int64
	volumes map[string]int
	whole   int
	toldBy  string // see ToldBy
}

// NewView makes a view; it is empty until Run has read the catalog.
func NewView(s *Store, log *slog.Logger) *View {
	turns := max(1, runtime.GOMAXPROCS(0)/2)
	return &View{
		store: s, log: log, silence: silence, ask: make(chan struct{}, 1), heard: time.Now(),
		ended: make(chan struct{}), volumes: map[string]int{}, ofVolume: map[string]chan struct{}{},
		advanced: make(chan struct{}), changed: make(chan struct{}), feeds: map[*Feed]struct{}{},
		audience: newAudience(), turns: make(chan struct{}, turns), firstTurns: make(chan struct{}, turns),
	}
}

// State is the newest known; nil before the first was read.
func (v *View) State() *State {
	st, _ := v.now()
	return st
}

// Changed is closed when a record in State changes next. Take it before State:
// then no change is missed.
func (v *View) Changed() <-chan struct{} {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.changed
}

// ChangedAmong is Changed for a loop that works from records of some kinds only. In a large cluster
// something changes hundreds of times a second.
func (v *View) ChangedAmong(kinds ...string) <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	i := slices.IndexFunc(v.among, func(w kindsWaiter) bool { return slices.Equal(w.kinds, kinds) })
	if i < 0 {
		i, v.among = len(v.among), append(v.among, kindsWaiter{kinds, make(chan struct{})})
	}
	return v.among[i].changed
}

// VolumeChanged is Changed for a holder, which works from one volume's record and from leases. A server may hold
// hundreds, and each of those changes with every roll.
func (v *View) VolumeChanged(id string) <-chan struct{} {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.ofVolume[id] == nil {
		v.ofVolume[id] = make(chan struct{})
	}
	return v.ofVolume[id]
}

// wakeHolders needs mu.
func (v *View) wakeHolders(changes Changes) {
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

// Behind is for how long the catalog has told nothing: State may be as old. Up to a
// second is normal, and longer as Lenient says.
func (v *View) Behind() time.Duration {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return time.Since(v.heard)
}

func (v *View) hear(at time.Time) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.heard = at
}

// now is the state, and what is closed when there is a newer one.
func (v *View) now() (*State, <-chan struct{}) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	return v.state, v.advanced
}

// WaitFor waits until the view has everything up to the revision. Run must be
// running. Only ctx bounds it.
func (v *View) WaitFor(ctx context.Context, revision int64) error {
	return v.waitFor(ctx, revision, revision)
}

// waitFor is WaitFor. A view that follows another server asks that server for the revision wanted.
func (v *View) waitFor(ctx context.Context, revision, wanted int64) error {
	for {
		st, advanced := v.now()
		if st != nil && st.Revision >= revision {
			return nil
		}
		// What was written last may be no record: then nothing comes unasked.
		v.askFor(wanted)
		select {
		case <-advanced:
		case <-time.After(askEvery):
		case <-ctx.Done():
			return fmt.Errorf("catalog: wait for revision %d: %w", revision, ctx.Err())
		}
	}
}

// askFor has Run ask how far the catalog is.
func (v *View) askFor(revision int64) {
	v.mu.Lock()
	v.wanted = max(v.wanted, revision)
	v.mu.Unlock()
	select {
	case v.ask <- struct{}{}:
	default:
	}
}

// Sync waits until the view has everything that was written before the call.
// It needs a majority of the voters; see Unavailable.
func (v *View) Sync(ctx context.Context) error {
	revision, err := v.store.Revision(ctx)
	if err != nil {
		return err
	}
	return v.WaitFor(ctx, revision)
}

// Run reads the catalog and follows it until ctx ends. Whatever happens to
// etcd or the connection, it begins again; when the history that it missed was
// compacted, it reads the whole.
func (v *View) Run(ctx context.Context) error {
	ended := make(chan struct{})
	defer close(ended)
	v.mu.Lock()
	v.ended = ended
	v.mu.Unlock()
	for failures := 1; ; failures++ {
		followed, err := v.followSource(ctx, timeout(failures))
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
		if err.Error() != v.trouble {
			v.trouble = err.Error()
			v.log.Warn("the catalog cannot be followed; it is tried again until it can", "err", err)
		}
		if err := pauses.Wait(ctx, failures); err != nil {
			return nil
		}
	}
}

// Lenient is how long a server of a cluster of so many waits for an answer that it would give d in a small
// one. Thousands that all give up on a voter that is busy for a moment keep it busy for good.
func Lenient(d time.Duration, servers int) time.Duration {
	const twiceFrom = 1500
	return d * time.Duration(1+servers/twiceFrom)
}

// quietFor is silence as the cluster's size calls for.
func (v *View) quietFor() time.Duration {
	if st := v.State(); st != nil {
		return Lenient(v.silence, st.Servers.Len())
	}
	return v.silence
}

// timeout is how long a page of everything may take to read: short at first, as
// another try may find another etcd.
func timeout(failures int) time.Duration {
	return min(silence<<min(failures-1, 10), answerTimeout)
}

// follow reads everything, if it is not there yet, and then applies changes until something
// breaks. It returns whether the watch told anything.
func (v *View) follow(ctx context.Context, timeout time.Duration) (followed bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	st := v.known()
	if st == nil {
		if st, err = v.load(ctx, timeout); err != nil {
			return false, err
		}
		if err := v.begin(st, time.Now()); err != nil {
			return false, err
		}
	}
	// A stream of its own: etcd answers how far it is only when every watch on
	// the stream is up to date.
	ctx = metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), "argon-watch", "view")
	// Watch returns when etcd has answered, however long that takes.
	late := time.AfterFunc(v.quietFor(), cancel)
	// From the revision that is known: where nothing was written since, a watch that waits for the
	// next one is not told how far it is.
	watch := v.store.etcd.Watch(ctx, statePrefix, clientv3.WithPrefix(), clientv3.WithRev(st.Revision))
	if !late.Stop() {
		return false, fmt.Errorf("catalog: the watch did not begin within %s", v.quietFor())
	}
	quiet := time.NewTimer(v.quietFor())
	defer quiet.Stop()
	v.askProgress(ctx)
	asked := true
	for {
		select {
		case res, ok := <-watch:
			if !ok {
				return followed, errors.New("catalog: the watch ended")
			}
			if st, err = v.advance(st, res); err != nil {
				v.vain = vainAfter(res)
				return followed, err
			}
			v.hear(time.Now())
			v.well()
			v.vain = 0
			asked, followed = false, true
			if v.source != nil && !v.needsAll() {
				return followed, errOtherSource
			}
		case <-v.ask:
			v.askProgress(ctx)
			continue
		case <-quiet.C:
			if asked {
				return followed, fmt.Errorf("catalog: the watch has been silent for %s", v.quietFor())
			}
			v.askProgress(ctx)
			asked = true
		}
		quiet.Reset(v.quietFor())
	}
}

// begin shows what was read anew, and is true of that instant.
func (v *View) begin(st *State, at time.Time) error {
	if err := v.publish(st, Changes{All: true}); err != nil {
		return err
	}
	v.hear(at)
	v.well()
	return nil
}

func (v *View) well() {
	if v.trouble != "" {
		v.log.Info("the catalog is followed again", "revision", v.State().Revision)
		v.trouble = ""
	}
}

// vainly is how often in a row it is tried to go on from what is known.
const vainly = 2

// vainAfter is how many tries count as made in vain when the watch can't go on after an answer. A voter that
// stops, or has no leader, says nothing of the history: the next one goes on from what is known.
func vainAfter(res clientv3.WatchResponse) int {
	if res.Err() != nil && res.CompactRevision == 0 {
		return 0
	}
	return vainly
}

// known is the state that the watch can go on from: in a large catalog, to read everything anew
// takes seconds, and then all that work from it begin anew. nil if there is none, or if the watch
// told nothing from there: it may have missed something, or etcd not be what it was.
func (v *View) known() *State {
	st := v.State()
	if st == nil || st.Of != "" || v.vain >= vainly {
		v.vain = 0
		return nil
	}
	v.vain++
	return st
}

// askProgress asks the watch how far it is. That it can't be asked shows in
// its silence.
func (v *View) askProgress(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askEvery)
	defer cancel()
	if err := v.store.etcd.RequestProgress(ctx); err != nil && ctx.Err() == nil {
		v.log.Debug("the catalog's watch cannot be asked how far it is", "err", err)
	}
}

// advance applies what the watch tells.
func (v *View) advance(st *State, res clientv3.WatchResponse) (*State, error) {
	if err := res.Err(); err != nil {
		return st, fmt.Errorf("catalog: watch: %w", err)
	}
	next := st.Clone()
	known := func(e *clientv3.Event) bool { return e.Kv.ModRevision <= st.Revision }
	switch res.Events = slices.DeleteFunc(res.Events, known); {
	case len(res.Events) > 0:
		// The header's revision is etcd's newest, which a watch that is behind
		// has not reached.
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

// load reads everything as it is at one revision. The first page may take for so long.
func (v *View) load(ctx context.Context, timeout time.Duration) (*State, error) {
	from, end := statePrefix, clientv3.GetPrefixRangeEnd(statePrefix)
	var st *State
	for {
		opts := []clientv3.OpOption{clientv3.WithRange(end), clientv3.WithLimit(pageSize)}
		if st != nil {
			opts, timeout = append(opts, clientv3.WithRev(st.Revision), clientv3.WithLimit(laterPages)), answerTimeout
		}
		page, cancel := context.WithTimeout(ctx, timeout)
		res, err := v.store.etcd.Get(page, from, opts...)
		cancel()
		if err != nil {
			return nil, fmt.Errorf("catalog: read everything: %w", err)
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

// publish shows a newer state. It refuses an older one: that is of another
// etcd, or of a copy of it that was restored.
func (v *View) publish(st *State, changes Changes) error {
	if !changes.None() {
		v.lag.wait()
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.state != nil && st.Revision < v.state.Revision {
		return fmt.Errorf("catalog: etcd is at revision %d, was at %d before: if it was restored from a copy, restart argon on this server", st.Revision, v.state.Revision)
	}
	if st.Of != "" && v.whole > 0 {
		return errOtherSource // somebody has come to need everything
	}
	v.logDamaged(v.state, st)
	v.audience.tell(v.state, st, changes)
	v.state = st
	close(v.advanced)
	v.advanced = make(chan struct{})
	if !changes.None() {
		for f := range v.feeds {
			f.got.Add(changes)
		}
		close(v.changed)
		v.changed = make(chan struct{})
		v.wakeHolders(changes)
		for i, w := range v.among {
			if changes.Any(w.kinds...) {
				close(w.changed)
				v.among[i].changed = make(chan struct{})
			}
		}
	}
	return nil
}
