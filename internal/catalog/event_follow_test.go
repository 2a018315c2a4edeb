package catalog

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// appendNumbered appends events whose reasons are the numbers from first to last, and returns those reasons.
func appendNumbered(t *testing.T, e *Events, first, last int) []string {
	t.Helper()
	var events []*argonv1.Event
	for i := first; i <= last; i++ {
		events = append(events, &argonv1.Event{Reason: strconv.Itoa(i)})
	}
	if err := e.Append(t.Context(), events...); err != nil {
		t.Fatal(err)
	}
	return reasons(events)
}

func TestSlowWatchGetsEachEventOnce(t *testing.T) {
	const late = 3*maxWaitingEvents + 7
	for _, backlog := range []int{1, maxWaitingEvents, 2*maxWaitingEvents + 3} {
		s, _ := newStoreAt(t, time.Now())
		want := appendNumbered(t, s.Events, 1, backlog+5)[5:]
		var got []string
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := s.Events.Watch(ctx, backlog, EventFilter{}, nil, func(ev *argonv1.Event) error {
			switch got = append(got, ev.GetReason()); len(got) {
			case backlog:
				want = append(want, appendNumbered(t, s.Events, -3, -1)...)
			case backlog + 1: // The watch is open now. Its queue overflows within a transaction.
				want = append(want, appendNumbered(t, s.Events, 1, late)...)
			case backlog + 3 + late:
				cancel()
			}
			return nil
		})
		if cancel(); !errors.Is(err, context.Canceled) || !slices.Equal(got, want) {
			t.Errorf("with a backlog of %d: got %d events, want %d in order: %v", backlog, len(got), len(want), err)
		}
	}
}

func TestStalledWatchStopsReceiving(t *testing.T) {
	s, _ := newStoreAt(t, time.Now())
	appendNumbered(t, s.Events, 1, 3)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if s.Events.receive(ctx, 1, make(chan *mvccpb.KeyValue, 2)); ctx.Err() != nil {
		t.Error("receive waited for a full queue")
	}
}

func TestScansOfTheEventLogAreLimited(t *testing.T) {
	s, _ := newStoreAt(t, time.Now())
	appendNumbered(t, s.Events, 1, maxWaitingEvents+1)
	ofUser := EventFilter{Visible: func(*argonv1.Event) bool { return true }}
	f := s.Events.follower(EventCursor{revision: 1}, ofUser, nil)
	if page, _, err := f.nextPage(t.Context()); len(page) != maxWaitingEvents {
		t.Errorf("a page has %d events, want %d: %v", len(page), maxWaitingEvents, err)
	}
	if !s.Events.scans.TryAcquire(maxScans) {
		t.Fatal("a scan has not ended")
	}
	if _, err := s.Events.List(t.Context(), 1, EventFilter{}); err != nil {
		t.Errorf("the cluster's own read waited for those of users: %v", err)
	}
	for name, scan := range map[string]func(context.Context) error{
		"List":     func(ctx context.Context) error { _, err := s.Events.List(ctx, 1, ofUser); return err },
		"nextPage": func(ctx context.Context) error { _, _, err := f.nextPage(ctx); return err },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if err := scan(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s did not wait for the other scans: %v", name, err)
		}
		cancel()
	}
}
