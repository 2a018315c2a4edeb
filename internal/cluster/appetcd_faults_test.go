package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	client "github.com/argon-cluster/argon/client/cluster"
	"github.com/argon-cluster/argon/internal/app/services"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/host/chans"
)

// startAppServices serves the cluster services for one app instance on each server, and returns
// their clients.
func (w *testCluster) startAppServices() []*client.Client {
	w.t.Helper()
	parts, err := w.all[0].member.activeSession()
	if err == nil {
		// Create the app's catalog record, because the data of an app without a record is
		// garbage-collected.
		err = parts.Store.Apps.Create(w.t.Context(), &catalogv1.App{Meta: &argonv1.Meta{Id: "p", Name: "p"}})
	}
	if err != nil {
		w.t.Fatal(err)
	}
	var copies []*client.Client
	for i, s := range w.all {
		path := filepath.Join(w.t.TempDir(), services.SocketName)
		ctx, cancel := context.WithCancel(context.Background())
		ln, err := new(net.ListenConfig).Listen(ctx, "unix", path)
		if err != nil {
			w.t.Fatal(err)
		}
		c := &services.Server{
			AppEtcd: func(ctx context.Context) (*clientv3.Client, error) { return s.member.Membership.AppClient(ctx, s.view) },
			Lease:   func() time.Duration { return time.Second }, Log: s.options.Log,
		}
		var serving sync.WaitGroup
		serving.Go(func() {
			if err := c.Serve(ctx, ln, services.Instance{AppID: "p", Index: i, Server: s.member.Name()}); err != nil {
				w.t.Error(err)
			}
		})
		one := client.ConnectTo(path)
		copies = append(copies, one)
		w.t.Cleanup(func() { one.Close(); cancel(); serving.Wait() })
	}
	return copies
}

// killAppEtcdMembers crashes one member of the app etcd per round. In every second round, that
// member is the raft leader. Crashed members are restarted in the same way as after a real crash. A
// crash may still be undetected when the next round starts, so two members are sometimes down at
// once.
func (w *testCluster) killAppEtcdMembers(rounds int) {
	for i := range rounds {
		time.Sleep(700 * time.Millisecond)
		victim := w.all[i%len(w.all)]
		for _, s := range w.all {
			if i%2 == 0 && s.member.appEtcd.Leading() != nil {
				victim = s
			}
		}
		victim.member.appEtcd.Inspect(func(e *etcd.Server) {
			if e != nil {
				e.Embedded.Server.HardStop()
			}
		})
		w.until("the member to restart", func() error {
			if id, failed := victim.member.appEtcd.ID(); id == 0 || failed {
				return errNotYet
			}
			return nil
		})
	}
}

const killRounds = 8

// startFaultyApp starts an app on three servers and kills app etcd members in the background.
// killed is closed after the last round.
func startFaultyApp(t *testing.T) (copies []*client.Client, killed <-chan struct{}) {
	t.Helper()
	w := newTestCluster(t)
	a, b, c := w.first(), w.join(), w.join()
	w.waitVoters(a, a, b, c)
	a.appEtcd()
	w.waitForAppEtcdMembers(a, a, b, c)
	copies = w.startAppServices()
	if _, err := copies[0].Put(t.Context(), "x", []byte("0")); err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	var killing sync.WaitGroup
	killing.Go(func() {
		defer close(done)
		w.killAppEtcdMembers(killRounds)
	})
	t.Cleanup(killing.Wait)
	return copies, done
}

// TestAppEtcdWhileMembersAreKilled checks that keys stay linearizable, locks stay exclusive and
// queues lose no tasks while members of the app etcd crash.
func TestAppEtcdWhileMembersAreKilled(t *testing.T) {
	copies, killed := startFaultyApp(t)
	var all sync.WaitGroup
	for _, promise := range []func(*testing.T, []*client.Client, <-chan struct{}){keysAreLinearizable, locksDoNotOverlap, queueLosesNothing} {
		all.Go(func() { promise(t, copies, killed) })
	}
	all.Wait()
}

// keysAreLinearizable has an app's instances access one key through the HTTP and etcd APIs, and
// checks that the history of these operations is linearizable.
func keysAreLinearizable(t *testing.T, copies []*client.Client, killed <-chan struct{}) {
	var first int64
	for first == 0 {
		e, _ := copies[0].Get(t.Context(), "x")
		first = e.Revision
	}
	h := catalogtest.NewHistory()
	var all sync.WaitGroup
	for i, c := range copies {
		etcd, err := clientv3.New(clientv3.Config{Endpoints: []string{c.Etcd()}, Logger: zap.NewNop()})
		if err != nil {
			t.Error(err)
			return
		}
		defer etcd.Close()
		for j, way := range []register{byHTTP{c}, byEtcd{etcd}} {
			all.Go(func() { swap(t.Context(), h, way, uint64(2*i+j+1), killed) })
		}
	}
	all.Wait()
	result, n := h.Check(catalogtest.Register{Revision: first}, time.Minute)
	if result != porcupine.Ok || n < 20 {
		t.Errorf("%d operations: %v", n, result)
	}
	t.Logf("%d operations", n)
}

type register interface {
	read(ctx context.Context) catalogtest.Output
	write(ctx context.Context, value uint64, expect int64) catalogtest.Output
}

// swap repeatedly reads the shared key r and updates it with compare-and-swap. It stops when the
// "until" channel is closed.
func swap(ctx context.Context, h *catalogtest.History, r register, who uint64, until <-chan struct{}) {
	id := h.Client()
	for round := uint64(1); !chans.IsClosed(until); round++ {
		bounded, cancel := context.WithTimeout(ctx, 3*time.Second)
		out := h.Record(id, catalogtest.Input{}, func() catalogtest.Output { return r.read(bounded) })
		if !out.Unknown {
			in := catalogtest.Input{Write: true, Expect: out.Revision, Value: who<<32 | round}
			out = h.Record(id, in, func() catalogtest.Output { return r.write(bounded, in.Value, in.Expect) })
		}
		cancel()
		if out.Unknown {
			id = h.Client()
		}
		time.Sleep(20 * time.Millisecond) // The checker's cost grows quickly with the length of the history.
	}
}

type byHTTP struct{ *client.Client }

func (c byHTTP) read(ctx context.Context) catalogtest.Output {
	e, err := c.Get(ctx, "x")
	return output(e.Value, e.Revision, err)
}

func (c byHTTP) write(ctx context.Context, value uint64, expect int64) catalogtest.Output {
	revision, err := c.Swap(ctx, "x", fmt.Append(nil, value), expect)
	if errors.Is(err, client.ErrChanged) {
		return catalogtest.Output{Refused: true}
	}
	return output(fmt.Append(nil, value), revision, err)
}

type byEtcd struct{ *clientv3.Client }

func (c byEtcd) read(ctx context.Context) catalogtest.Output {
	res, err := c.Get(ctx, "x")
	if err != nil {
		return catalogtest.Output{Unknown: true}
	}
	return output(res.Kvs[0].Value, res.Kvs[0].ModRevision, nil)
}

func (c byEtcd) write(ctx context.Context, value uint64, expect int64) catalogtest.Output {
	res, err := c.Txn(ctx).If(clientv3.Compare(clientv3.ModRevision("x"), "=", expect)).Then(clientv3.OpPut("x", fmt.Sprint(value))).Commit()
	if err == nil && !res.Succeeded {
		return catalogtest.Output{Refused: true}
	}
	if err != nil {
		return catalogtest.Output{Unknown: true}
	}
	return output(fmt.Append(nil, value), res.Header.Revision, nil)
}

func output(value []byte, revision int64, err error) catalogtest.Output {
	out := catalogtest.Output{Unknown: err != nil, Revision: revision}
	if err == nil {
		_, _ = fmt.Sscan(string(value), &out.Value)
	}
	return out
}

// locksDoNotOverlap checks that only one instance holds a lock at a time, and that fencing tokens
// increase.
func locksDoNotOverlap(t *testing.T, copies []*client.Client, killed <-chan struct{}) {
	var mu sync.Mutex
	var last *client.Lock
	held := 0
	var all sync.WaitGroup
	for _, c := range copies {
		for range 2 {
			all.Go(func() {
				for !chans.IsClosed(killed) {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					l, err := c.Lock(ctx, "x")
					cancel()
					if err != nil {
						continue // etcd was unavailable.
					}
					mu.Lock()
					if held++; last != nil && (last.Context().Err() == nil || l.Number <= last.Number) {
						t.Errorf("lock %d overlaps lock %d or has no higher number", l.Number, last.Number)
					}
					last = l
					mu.Unlock()
					time.Sleep(5 * time.Millisecond)
					l.Unlock()
				}
			})
		}
	}
	all.Wait()
	if held == 0 {
		t.Errorf("the lock was held %d times", held)
	}
	t.Logf("the lock was held %d times", held)
}

// queueLosesNothing checks that every queued task is completed by exactly one worker, even though
// some workers exceed their timeout.
func queueLosesNothing(t *testing.T, copies []*client.Client, killed <-chan struct{}) {
	var mu sync.Mutex
	added, perhaps, ended := map[string]bool{}, map[string]bool{}, map[string]int{}
	var adding, working sync.WaitGroup
	for i, c := range copies {
		adding.Go(func() {
			for n := 0; !chans.IsClosed(killed); n++ {
				task := fmt.Sprintf("%d-%d", i, n)
				if c.Queue("q").Add(t.Context(), []byte(task)) == nil {
					mu.Lock()
					added[task] = true
					mu.Unlock()
				}
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	for i, c := range copies {
		for range 2 {
			working.Go(func() {
				for n := i; ctx.Err() == nil; n++ {
					limit := 300 * time.Millisecond
					if chans.IsClosed(killed) {
						limit = timeout / 4 // A busy host must be able to finish the rest, or they would count as lost.
					}
					task, err := c.Queue("q").Take(ctx, limit)
					if err != nil {
						continue
					}
					if n%7 == 0 {
						time.Sleep(400 * time.Millisecond)
					}
					err = task.Done(ctx)
					mu.Lock()
					if err == nil {
						ended[string(task.Body)]++
					}
					if errors.Is(err, client.ErrUnavailable) {
						perhaps[string(task.Body)] = true
					}
					mu.Unlock()
				}
			})
		}
	}
	adding.Wait()
	deadline := time.Now().Add(timeout)
	for left := -1; left != 0 && time.Now().Before(deadline); time.Sleep(50 * time.Millisecond) {
		left = 0
		mu.Lock()
		for task := range added {
			if ended[task] == 0 && !perhaps[task] {
				left++
			}
		}
		mu.Unlock()
	}
	cancel()
	working.Wait()
	for task := range added {
		if ended[task] == 0 && !perhaps[task] {
			t.Errorf("task %s was lost", task)
		}
	}
	for task, times := range ended {
		if times > 1 {
			t.Errorf("task %s was completed %d times", task, times)
		}
	}
	t.Logf("%d tasks", len(added))
}
