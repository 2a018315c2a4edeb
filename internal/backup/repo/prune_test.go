package repo

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/argon-cluster/argon/internal/backup/backend"
)

// fault is the fate of one request to the target.
type fault struct {
	// lost means that the request does not reach the target, and unanswered that its response is lost.
	lost, unanswered bool
}

// process is the connection of one backup or prune to the target. Each request waits for the test.
type process struct {
	backend.Backend
	turn chan fault
	done chan struct{}
}

var errInjected = errors.New("injected fault")

func (p *process) do(request func() error) error {
	f, alive := <-p.turn
	if !alive || f.lost {
		return errInjected
	}
	if err := request(); !f.unanswered {
		return err
	}
	return errInjected
}

func (p *process) Put(ctx context.Context, name string, data []byte) error {
	return p.do(func() error { return p.Backend.Put(ctx, name, data) })
}

func (p *process) Delete(ctx context.Context, name string) error {
	return p.do(func() error { return p.Backend.Delete(ctx, name) })
}

func (p *process) List(ctx context.Context, dir string, found func(backend.Object) error) error {
	return p.do(func() error { return p.Backend.List(ctx, dir, found) })
}

func (p *process) Get(ctx context.Context, name string, limit int, buf []byte) (data []byte, err error) {
	failure := p.do(func() error { data, err = p.Backend.Get(ctx, name, limit, buf); return err })
	return data, failure
}

func (p *process) Stat(ctx context.Context, name string) (o backend.Object, err error) {
	failure := p.do(func() error { o, err = p.Backend.Stat(ctx, name); return err })
	return o, failure
}

// step lets one request proceed, and reports whether the process is still running.
func (p *process) step(f fault) bool {
	defer synctest.Wait()
	select {
	case p.turn <- f:
		return true
	case <-p.done:
		return false
	}
}

func (p *process) kill() {
	close(p.turn)
	<-p.done
}

// world is a target that several clusters use at once.
type world struct {
	direct  *Repository
	running []*process
	// content holds the data of every backup that was started.
	content map[string][]byte
}

// newWorld returns a target with one backup of "kept", and the unused chunks of "garbage".
func newWorld(t failer) (w *world, kept string) {
	r, _ := newRepository(t)
	check(t, r.Remove(t.Context(), incremental(t, r, nil, []byte("garbage")).GetId()))
	kept = incremental(t, r, nil, []byte("kept")).GetId()
	return &world{direct: r, content: map[string][]byte{kept: []byte("kept")}}, kept
}

func (w *world) start(run func(*Repository)) *process {
	d := w.direct
	p := &process{d.backend, make(chan fault), make(chan struct{})}
	w.running = append(w.running, p)
	go func() {
		defer close(p.done)
		run(&Repository{backend: p, key: d.key, encoder: d.encoder, decoder: d.decoder, buffers: sync.Pool{New: d.buffers.New}})
	}()
	return p
}

func (w *world) startBackup(ctx context.Context, parent, content string) *process {
	id, source := newID(), sourceOf([]byte(content))
	if w.content[id] = []byte(content); string(w.content[parent]) == content {
		source.Changed = NewBitmap(source.Size)
	}
	return w.start(func(r *Repository) { _, _ = backUp(ctx, r, id, WriteOptions{Parent: parent}, source) })
}

func (w *world) startPrune(ctx context.Context, remove ...string) *process {
	return w.start(func(r *Repository) { _, _ = r.Prune(ctx, PruneOptions{Remove: remove, Wait: 2 * sessionPollInterval}) })
}

func (w *world) killAll() {
	for _, p := range w.running {
		p.kill()
	}
	w.running = nil
}

// checkListed checks invariant B2, and returns the IDs of the backups.
func (w *world) checkListed(t failer) (ids []string) {
	t.Helper()
	list, _, err := w.direct.List(t.Context())
	check(t, err)
	for _, b := range list {
		expectContent(t, w.direct, b, w.content[b.GetId()])
		ids = append(ids, b.GetId())
	}
	return ids
}

// checkNoLeak removes all backups, and expects prunes to delete everything that crashes have left.
func (w *world) checkNoLeak(t failer) {
	w.killAll()
	time.Sleep(leftoverAge)
	for range 2 {
		_, err := w.direct.Prune(t.Context(), PruneOptions{Remove: w.checkListed(t)})
		check(t, err)
	}
	for _, dir := range []string{chunksDir, sessionsDir, pruningDir} {
		if left, _ := w.direct.objects(t.Context(), dir); len(left) > 0 {
			t.Fatalf("leaked %v", left)
		}
	}
}

// advance runs up to n requests of a process, and reports whether it is still running.
func advance(p *process, n int) bool {
	for ; n > 0 && p.step(fault{}); n-- {
	}
	return n == 0
}

// TestEveryInterruption stops a backup or a prune at each of its requests, and runs the other operation
// there. The stopped process then either continues or is killed.
func TestEveryInterruption(t *testing.T) {
	for _, content := range []string{"kept", "garbage"} {
		for variant := range 4 {
			pruneFirst, resumes := variant&1 != 0, variant&2 != 0
			for at, more := 0, true; more && !t.Failed(); at++ {
				synctest.Test(t, func(t *testing.T) {
					w, kept := newWorld(t)
					defer w.killAll()
					first, second := w.startBackup(t.Context(), kept, content), w.startPrune(t.Context(), kept)
					if pruneFirst {
						first, second = second, first
					}
					more = advance(first, at)
					if advance(second, math.MaxInt); resumes {
						advance(first, math.MaxInt)
					}
					ids := slices.DeleteFunc(w.checkListed(t), func(id string) bool { return id == kept })
					if (pruneFirst || resumes) && len(ids) != 1 {
						t.Errorf("a prune blocked or broke the backup at request %d", at)
					}
					w.checkNoLeak(t)
				})
			}
		}
	}
}

// TestConcurrentPrunes interleaves the requests of several backups and prunes with crashes and lost
// connections. Every listed backup must restore at all times.
func TestConcurrentPrunes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		rapid.SyncTest(t, func(t *rapid.T) {
			w, _ := newWorld(t)
			defer w.killAll()
			for range 50 {
				listed := w.checkListed(t)
				some := rapid.SampledFrom(append(listed, newID())).Draw(t, "backup")
				switch {
				case len(w.running) == 3:
				case rapid.Bool().Draw(t, "prune"):
					w.startPrune(t.Context(), some)
				default:
					w.startBackup(t.Context(), some, rapid.SampledFrom([]string{"garbage", "kept"}).Draw(t, "content"))
				}
				i := rapid.IntRange(0, len(w.running)-1).Draw(t, "process")
				p := w.running[i]
				advance(p, 15-rapid.IntRange(0, 15).Draw(t, "requests"))
				if fate := rapid.IntRange(0, 30).Draw(t, "fate"); !p.step(fault{fate == 27, fate == 28}) || fate == 29 {
					p.kill()
					w.running = slices.Delete(w.running, i, i+1)
				}
			}
			w.checkNoLeak(t)
		})
	})
}

// lateManifest holds back the write of a manifest, like a stalled request that its sender gives up.
type lateManifest struct {
	backend.Backend
	deliver func() error
}

func (l *lateManifest) Put(ctx context.Context, name string, data []byte) error {
	if !strings.HasPrefix(name, backupsDir) {
		return l.Backend.Put(ctx, name, data)
	}
	l.deliver = func() error { return l.Backend.Put(ctx, name, data) }
	return errInjected
}

func TestLateManifestKeepsItsChunks(t *testing.T) {
	r, store := newRepository(t)
	late, data := &lateManifest{Backend: store}, []byte("data")
	r.backend = late
	b, _ := backUp(t.Context(), r, newID(), WriteOptions{}, sourceOf(data))
	_, err := r.Prune(t.Context(), PruneOptions{})
	check(t, errors.Join(err, late.deliver()))
	expectContent(t, r, b, data)
}

// A prune that waited for such a session would hold up the target's other prunes for hours.
func TestPruneDoesNotWaitForAnAbandonedSession(t *testing.T) {
	for name, tt := range map[string]struct {
		jobEnded bool
		wait     time.Duration
	}{
		"ended job":   {true, sessionPollInterval},
		"unknown job": {false, 2*heartbeatInterval + sessionPollInterval},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, _ := newRepository(t)
			b, err := backUp(t.Context(), r, newID(), WriteOptions{}, sourceOf([]byte("data")))
			check(t, err)
			abandoned, err := r.Begin(t.Context(), newID())
			check(t, err)
			abandoned.Suspend()
			start := time.Now()
			result, err := r.Prune(t.Context(), PruneOptions{
				Remove: []string{b.GetId()}, Wait: time.Hour,
				JobEnded: func(id string) bool { return tt.jobEnded && id == abandoned.id },
			})
			check(t, err)
			if waited := time.Since(start); waited != tt.wait || result.DeferredBytes == 0 {
				t.Errorf("%s: got %+v after %v, want deferred chunks after %v", name, result, waited, tt.wait)
			}
		})
	}
}
