package catalog

import (
	"context"
	"log/slog"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

const (
	// queuedEvents is the capacity of the queue. appendTimeout limits the time to write one event,
	// during which the other events wait.
	queuedEvents  = 256
	appendTimeout = 10 * time.Second
	// An append is tried several times, because etcd drops proposals during a leader change.
	appendTries, appendPause = 3, time.Second
	// finalFlushTimeout bounds the time to flush the queue on shutdown.
	finalFlushTimeout = time.Second
)

// EventAppender is the part of Events that an EventQueue uses.
type EventAppender interface {
	Append(ctx context.Context, events ...*argonv1.Event) error
}

// EventQueue appends a server's events on behalf of callers that must not block on the catalog. It
// is safe for concurrent use.
type EventQueue struct {
	serverID string
	events   EventAppender
	log      *slog.Logger
	queue    chan *argonv1.Event
}

// NewEventQueue returns an empty queue. Call Run to append the queued events.
func NewEventQueue(serverID string, events EventAppender, log *slog.Logger) *EventQueue {
	return &EventQueue{serverID: serverID, events: events, log: log, queue: make(chan *argonv1.Event, queuedEvents)}
}

// Put enqueues an event and takes ownership of it. It never blocks: if the queue is full, the event
// is only logged.
func (q *EventQueue) Put(e *argonv1.Event) {
	e.ServerId = q.serverID
	select {
	case q.queue <- e:
	default:
		q.log.Warn("event queue is full; dropping event", "event", e.GetReason(), "subject", e.GetSubjectName(), "message", e.GetMessage())
	}
}

// Len returns the number of queued events.
func (q *EventQueue) Len() int { return len(q.queue) }

// Run appends events until ctx is done. It then spends up to one second appending the events that
// are still queued.
func (q *EventQueue) Run(ctx context.Context) error {
	for {
		select {
		case e := <-q.queue:
			// Retry an append that ctx interrupted.
			if err := q.appendWithRetries(ctx, e); err != nil && ctx.Err() != nil {
				q.finish(ctx, e)
				return nil
			}
		case <-ctx.Done():
			q.finish(ctx)
			return nil
		}
	}
}

// finish appends the given events and all queued ones.
func (q *EventQueue) finish(ctx context.Context, events ...*argonv1.Event) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), finalFlushTimeout)
	defer cancel()
	for {
		for _, e := range events {
			_ = q.append(ctx, e) // append logs the error
		}
		select {
		case e := <-q.queue:
			events = []*argonv1.Event{e}
		default:
			return
		}
	}
}

func (q *EventQueue) appendWithRetries(ctx context.Context, e *argonv1.Event) error {
	for try := 1; ; try++ {
		if err := q.append(ctx, e); err == nil || try == appendTries || backoff.Sleep(ctx, appendPause) != nil {
			return err
		}
	}
}

func (q *EventQueue) append(ctx context.Context, e *argonv1.Event) error {
	ctx, cancel := context.WithTimeout(ctx, appendTimeout)
	defer cancel()
	err := q.events.Append(ctx, e)
	if err != nil {
		q.log.Warn("failed to record event", "event", e.GetReason(), "subject", e.GetSubjectName(), "err", err)
	}
	return err
}
