package catalog_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Put never blocks, and events that are queued when a server stops are still recorded in order.
func TestEventQueue(t *testing.T) {
	s, _ := newStore(t)
	q := catalog.NewEventQueue("a", s.Events, slog.New(slog.DiscardHandler))
	const more = 300 // more than the queue's capacity
	for range more {
		q.Put(&argonv1.Event{Kind: "machine", Reason: "machine-started"})
	}
	kept := q.Len()
	if kept == 0 || kept >= more {
		t.Fatalf("%d of %d events are queued", kept, more)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	q = catalog.NewEventQueue("a", s.Events, slog.New(slog.DiscardHandler))
	q.Put(&argonv1.Event{Kind: "machine", Reason: "first"})
	q.Put(&argonv1.Event{Kind: "machine", Reason: "second"})
	if err := q.Run(ctx); err != nil {
		t.Fatal(err)
	}
	list, err := s.Events.List(t.Context(), 0, catalog.EventFilter{ServerID: "a"})
	if err != nil || len(list) != 2 || list[0].GetReason() != "first" || list[1].GetReason() != "second" {
		t.Errorf("recorded %v, %v", list, err)
	}
}

// flakyAppender fails its first call, and counts the events of later calls.
type flakyAppender struct{ calls, appended int }

func (f *flakyAppender) Append(_ context.Context, events ...*argonv1.Event) error {
	if f.calls++; f.calls == 1 {
		return context.DeadlineExceeded
	}
	f.appended += len(events)
	return nil
}

func TestEventQueueRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		events := &flakyAppender{}
		q := catalog.NewEventQueue("a", events, slog.New(slog.DiscardHandler))
		q.Put(&argonv1.Event{Reason: "link-down"})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := q.Run(ctx); err != nil || events.appended != 1 {
			t.Errorf("appended %d events, want 1: %v", events.appended, err)
		}
	})
}
