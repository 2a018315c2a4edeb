package proxy

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/host/logfile"
)

const (
	// logFileBytes is the size of each of a route's two log files.
	logFileBytes = 1 << 20
	// maxQueuedEntries limits the entries that wait for the disk. Further ones are dropped.
	maxQueuedEntries = 1 << 15
	flushInterval    = 250 * time.Millisecond
	// maxFieldBytes limits each text that a client controls.
	maxFieldBytes = 256
)

// Entry is a line of an access log. See argonv1.RouteRequest for the meaning of the fields.
type Entry struct {
	Time      time.Time     `json:"time"`
	Client    string        `json:"client"`
	Method    string        `json:"method"`
	Host      string        `json:"host"`
	Path      string        `json:"path"`
	Status    int           `json:"status"`
	Bytes     uint64        `json:"bytes"`
	Duration  time.Duration `json:"duration_ns"`
	UserAgent string        `json:"user_agent,omitempty"`
	Error     string        `json:"error,omitempty"`
}

// accessLog keeps each route's requests in a directory that is named after its ID, so that a busy route cannot displace
// the entries of another. It is safe for concurrent use.
type accessLog struct {
	dir string
	log *slog.Logger

	mu     sync.Mutex
	queue  map[string][]Entry // by route ID
	queued int

	// writing orders the changes to the files.
	writing sync.Mutex
}

// add never waits for the disk.
func (l *accessLog) add(routeID string, e Entry) {
	for _, text := range []*string{&e.Method, &e.Host, &e.Path, &e.UserAgent, &e.Error} {
		if len(*text) > maxFieldBytes {
			*text = (*text)[:maxFieldBytes] + "..." // The copy frees the original.
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.queue == nil {
		l.queue = map[string][]Entry{}
	}
	if l.queued < maxQueuedEntries {
		l.queue[routeID], l.queued = append(l.queue[routeID], e), l.queued+1
	}
}

// run writes the entries, and deletes the logs of the routes that no longer exist, until ctx is done.
func (l *accessLog) run(ctx context.Context, current func() *table) {
	defer l.flush()
	for pruned := (*table)(nil); ; {
		select {
		case <-time.After(flushInterval):
		case <-ctx.Done():
			return
		}
		l.flush()
		if t := current(); t != pruned {
			l.prune(t)
			pruned = t
		}
	}
}

func (l *accessLog) flush() {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.mu.Lock()
	queue := l.queue
	l.queue, l.queued = nil, 0
	l.mu.Unlock()
	for routeID, entries := range queue {
		if err := l.write(routeID, entries); err != nil {
			l.log.Debug("failed to write an access log", "route", routeID, "err", err)
		}
	}
}

func (l *accessLog) write(routeID string, entries []Entry) error {
	const batch = 128
	files := &logfile.Files{Dir: filepath.Join(l.dir, routeID), Max: logFileBytes}
	defer files.Close()
	var lines bytes.Buffer
	encoder := json.NewEncoder(&lines)
	for some := range slices.Chunk(entries, batch) {
		lines.Reset()
		for i := range some {
			if err := encoder.Encode(&some[i]); err != nil {
				return err
			}
		}
		if _, err := files.Write(lines.Bytes()); err != nil {
			return err
		}
	}
	return nil
}

func (l *accessLog) prune(t *table) {
	dirs, _ := os.ReadDir(l.dir) // The next table brings another attempt.
	for _, d := range dirs {
		if t.routes[d.Name()] == nil {
			_ = os.RemoveAll(filepath.Join(l.dir, d.Name()))
		}
	}
}

// read returns a route's last entries, oldest first.
func (l *accessLog) read(ctx context.Context, routeID string, lines int) (entries []Entry, err error) {
	l.flush()
	err = logfile.Read(ctx, filepath.Join(l.dir, routeID), logfile.Query{Lines: lines}, func(line string) error {
		if e := (Entry{}); json.Unmarshal([]byte(line), &e) == nil { // A full disk can leave a partial line.
			entries = append(entries, e)
		}
		return nil
	})
	return entries, err
}

// DurationBounds returns the upper bounds of Stats.Durations.
func DurationBounds() [durationBuckets]time.Duration {
	const ms = time.Millisecond
	return [...]time.Duration{5 * ms, 25 * ms, 100 * ms, 250 * ms, 1000 * ms, 5000 * ms, 30000 * ms}
}

const durationBuckets = 7

// Stats counts a route's completed requests since the proxy started.
type Stats struct {
	// Classes counts the requests by the first digit of their status, from 1xx to 5xx.
	Classes [5]uint64
	// Durations counts the requests that took at most the corresponding bound, and Time is the sum over all requests.
	Durations [durationBuckets]uint64
	Time      time.Duration
	// Bytes is the size of the responses' bodies.
	Bytes uint64
}

type statsRecorder struct {
	mu    sync.Mutex
	stats Stats
}

func (r *statsRecorder) record(e Entry) {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := &r.stats
	s.Classes[min(max(e.Status/100, 1), len(s.Classes))-1]++
	s.Time, s.Bytes = s.Time+e.Duration, s.Bytes+e.Bytes
	for i, bound := range DurationBounds() {
		if e.Duration <= bound {
			s.Durations[i]++
		}
	}
}

func (r *statsRecorder) read() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stats
}
