package dev

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
)

// guestPort is the port on which the demo guest (test/guest) reports its count.
const guestPort = 80

// countWatch continuously polls the guest for its count. It is safe for concurrent use.
type countWatch struct {
	url    string
	http   *http.Client
	cancel context.CancelFunc
	done   sync.WaitGroup

	mu       sync.Mutex
	newest   counter.Report
	answers  int
	err      error             // result of the last poll
	highests map[string]uint64 // highest reported count, by boot ID
	changed  chan struct{}     // closed and replaced on each response
}

const (
	countPollInterval = 50 * time.Millisecond
	countPollTimeout  = 2 * time.Second
)

func startWatch(c *devcluster.Cluster, address string, port int, page string) *countWatch {
	ctx, cancel := context.WithCancel(context.Background())
	w := &countWatch{
		url:    "http://" + net.JoinHostPort(address, strconv.Itoa(port)) + "/" + page,
		cancel: cancel,
		http: &http.Client{
			Timeout:   countPollTimeout,
			Transport: &http.Transport{DialContext: c.DialContext, DisableKeepAlives: true},
		},
		highests: make(map[string]uint64),
		changed:  make(chan struct{}),
	}
	w.done.Go(func() { w.loop(ctx) })
	return w
}

func (w *countWatch) stop() {
	w.cancel()
	w.done.Wait()
}

func (w *countWatch) loop(ctx context.Context) {
	tick := time.NewTicker(countPollInterval)
	defer tick.Stop()
	for {
		r, err := counter.Fetch(ctx, w.http, w.url)
		w.observe(r, err)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (w *countWatch) observe(r counter.Report, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err = err; err != nil {
		return
	}
	w.newest = r
	w.answers++
	w.highests[r.Boot] = max(w.highests[r.Boot], r.Count)
	close(w.changed)
	w.changed = make(chan struct{})
}

// until waits for a report from the guest that satisfies the predicate. It checks the most recent
// report first.
func (w *countWatch) until(ctx context.Context, want func(counter.Report) bool) (counter.Report, error) {
	for {
		w.mu.Lock()
		newest, any, err, changed := w.newest, w.answers > 0, w.err, w.changed
		w.mu.Unlock()
		if any && want(newest) {
			return newest, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			if err == nil {
				err = fmt.Errorf("the guest's last response was %+v", newest)
			}
			return counter.Report{}, fmt.Errorf("poll guest at %s: %w: %w", w.url, ctx.Err(), err)
		}
	}
}

// highest returns the highest counter value that the guest reported under the given boot ID.
func (w *countWatch) highest(boot string) uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.highests[boot]
}
