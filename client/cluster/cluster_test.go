package cluster_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/argon-cluster/argon/client/cluster"
	"github.com/argon-cluster/argon/internal/catalog/catalogtest"
)

func TestKeys(t *testing.T) {
	c := connect(t, catalogtest.Start(t), 1)
	ctx := t.Context()
	if _, err := c.Get(ctx, "a"); !errors.Is(err, cluster.ErrNotFound) {
		t.Error(err)
	}
	odd := "a/?%/../\xff"
	revision, err := c.Swap(ctx, odd, []byte("\xff"), 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Swap(ctx, odd, nil, 0); !errors.Is(err, cluster.ErrChanged) {
		t.Error(err)
	}
	if e, err := c.Get(ctx, odd); err != nil || string(e.Value) != "\xff" || e.Revision != revision {
		t.Error(e, err)
	}
	if err := c.Delete(ctx, odd); err != nil {
		t.Error(err)
	}
	for i := range 1500 {
		if _, err := c.Put(ctx, fmt.Sprintf("many/%04d", i), nil); err != nil {
			t.Fatal(err)
		}
	}
	n := 0
	for e, err := range c.List(ctx, "many/") {
		if err != nil || e.Key != fmt.Sprintf("many/%04d", n) {
			t.Fatal(n, e, err)
		}
		n++
	}
	if n != 1500 {
		t.Errorf("listed %d keys, want 1500", n)
	}
	if err := c.DeleteAll(ctx, "many"); err != nil {
		t.Error(err)
	}
	self, app, err := c.Self(ctx)
	if err != nil || self.Index != 1 || app != "p" {
		t.Error(self, app, err)
	}
}

// TestWatch checks that a watch resumes where it left off when the connection ends.
func TestWatch(t *testing.T) {
	c := connect(t, catalogtest.Start(t), 1)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if _, err := c.Put(ctx, "a", []byte("1")); err != nil {
		t.Fatal(err)
	}
	var got []string
	for e, err := range c.Watch(ctx, "") {
		if err != nil {
			t.Fatal(err)
		}
		got = append(got, fmt.Sprintf("%s=%s %v", e.Key, e.Value, e.Deleted))
		switch len(got) {
		case 1:
			_, err = c.Put(ctx, "b", []byte("2"))
		case 2:
			err = c.Delete(ctx, "a")
		case 3:
			cancel()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"a=1 false", "b=2 false", "a= true"}; !slices.Equal(got, want) {
		t.Errorf("%q", got)
	}
}

func TestLock(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := connect(t, etcd, 1), connect(t, etcd, 2)
	ctx := t.Context()
	first, err := a.Lock(ctx, "x")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.TryLock(ctx, "x"); !errors.Is(err, cluster.ErrLost) {
		t.Error(err)
	}
	short, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	if _, err := b.Lock(short, "x"); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	if first.Context().Err() != nil {
		t.Error("first lock was lost")
	}
	first.Unlock()
	second, err := b.Lock(ctx, "x")
	if err != nil || second.Number <= first.Number {
		t.Error(second, err)
	}
	second.Unlock()
}

func TestFollowLeader(t *testing.T) {
	etcd := catalogtest.Start(t)
	a, b := connect(t, etcd, 1), connect(t, etcd, 2)
	var lead *cluster.Lock
	n := 0
	for holder, err := range a.FollowLeader(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		if leads := holder != nil; leads != (n == 1) {
			t.Errorf("%d: %v", n, holder)
		}
		if n++; n == 3 {
			break
		}
		if lead != nil {
			lead.Unlock()
		} else if lead, err = b.Lead(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if members, err := a.Members(t.Context()); err != nil || len(members) != 2 {
		t.Error(members, err)
	}
}

// TestWork checks that every task completes, even if its first attempt fails, and that the workers
// exit.
func TestWork(t *testing.T) {
	etcd := catalogtest.Start(t)
	c := connect(t, etcd, 1)
	const tasks = 30
	q := c.Queue("q")
	for i := range tasks {
		if err := q.Add(t.Context(), fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var mu sync.Mutex
	tried, done := map[string]int{}, 0
	var workers sync.WaitGroup
	for i := range 3 {
		worker := connect(t, etcd, 2+i)
		workers.Go(func() {
			_ = worker.Queue("q").Work(ctx, func(_ context.Context, task []byte) error {
				mu.Lock()
				defer mu.Unlock()
				if tried[string(task)]++; tried[string(task)] == 1 && task[0] == '1' {
					return errors.New("first attempt fails")
				}
				if done++; done == tasks {
					time.AfterFunc(time.Second, cancel)
				}
				return nil
			})
		})
	}
	workers.Wait()
	if len(tried) != tasks || done != tasks {
		t.Errorf("%d tasks attempted, %d completed", len(tried), done)
	}
	if _, err := q.Take(func() context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		t.Cleanup(cancel)
		return ctx
	}(), time.Minute); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("queue is not empty: %v", err)
	}
}

// A listing is in the order of its keys, and one revision can change several keys.
func TestWatchMissesNothingWhereverItsConnectionEnds(t *testing.T) {
	target := serve(t, catalogtest.Start(t), "p", 1)
	direct := cluster.ConnectTo(target)
	defer direct.Close()
	for _, key := range []string{"c", "b", "a"} {
		if _, err := direct.Put(t.Context(), key, nil); err != nil {
			t.Fatal(err)
		}
	}
	c := cluster.ConnectTo(dropAfterEachNewLine(t, target))
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	want, got := []string{"a false", "b false", "c false", "a true", "b true", "c true"}, []string(nil)
	for e, err := range c.Watch(ctx, "") {
		if got = append(got, fmt.Sprint(e.Key, " ", e.Deleted)); err != nil || len(got) == len(want) {
			break
		}
		if len(got) == 1 {
			if err := direct.DeleteAll(ctx, ""); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// dropAfterEachNewLine returns the socket of a proxy that ends each response after the first line that it has not sent before.
func dropAfterEachNewLine(t *testing.T, target string) string {
	upstream := &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", target)
	}}
	var sent sync.Map
	proxy := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		req, _ := http.NewRequestWithContext(r.Context(), r.Method, "http://argon"+r.RequestURI, nil)
		res, err := upstream.RoundTrip(req)
		if err != nil {
			return // The client has left.
		}
		defer res.Body.Close()
		for lines := bufio.NewScanner(res.Body); lines.Scan(); {
			fmt.Fprintln(w, lines.Text())
			if _, old := sent.LoadOrStore(lines.Text(), true); !old {
				return
			}
		}
	}))
	path := filepath.Join(t.TempDir(), "proxy")
	ln, err := net.Listen("unix", path)
	if err = errors.Join(err, proxy.Listener.Close()); err != nil {
		t.Fatal(err)
	}
	proxy.Listener = ln
	proxy.Start()
	t.Cleanup(proxy.Close)
	return path
}
