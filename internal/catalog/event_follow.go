package catalog

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// maxWaitingEvents is the number of events that a watch holds for a slow callback. It reads further ones from the log later.
const maxWaitingEvents = eventsPerTxn

// Watch passes events to the handle callback, in order. It first passes the most recent events, up
// to the number given by "backlog", and then each new event. It runs until ctx is done or the
// callback returns an error, which Watch returns. It waits while etcd is unavailable.
//
// onStart, if not nil, is called once the backlog has been determined. An error from onStart also
// ends the watch.
func (e *Events) Watch(ctx context.Context, backlog int, of EventFilter, onStart func() error, handle func(*argonv1.Event) error) error {
	start := func(EventCursor) error {
		if onStart == nil {
			return nil
		}
		return onStart()
	}
	return e.Follow(ctx, backlog, of, start, func(ev *argonv1.Event, _ EventCursor) error { return handle(ev) })
}

// Follow is like Watch, but also passes cursors for Resume: onStart gets the position before the
// first event, and handle gets the position after each event.
func (e *Events) Follow(
	ctx context.Context, backlog int, of EventFilter, onStart func(EventCursor) error,
	handle func(*argonv1.Event, EventCursor) error,
) error {
	list, seen, err := e.list(ctx, max(backlog, 1), of)
	if err != nil {
		return err
	}
	list = list[max(0, len(list)-backlog):]
	slices.SortFunc(list, inCommitOrder)
	from := EventCursor{revision: seen + 1}
	if len(list) > 0 { // Start just before the first listed event, which may be in the middle of a transaction.
		from = list[0].at.before()
	}
	if len(list) > maxWaitingEvents {
		return e.Resume(ctx, from, of, onStart, handle)
	}
	if err := onStart(from); err != nil {
		return err
	}
	for _, ev := range list {
		if err := handle(ev.Event, ev.at); err != nil {
			return err
		}
	}
	return e.follower(EventCursor{revision: seen + 1}, of, handle).run(ctx)
}

// Resume continues a Follow after a cursor, on any server. It returns ErrCursor if the catalog
// never reached that position, as after a restore.
func (e *Events) Resume(
	ctx context.Context, from EventCursor, of EventFilter, onStart func(EventCursor) error,
	handle func(*argonv1.Event, EventCursor) error,
) error {
	res, err := e.etcd.Get(ctx, schemaKey, clientv3.WithCountOnly())
	if err != nil {
		return fmt.Errorf("catalog: resume events: %w", err)
	}
	if from.revision > res.Header.Revision+1 {
		return fmt.Errorf("%w %s: the catalog is older, perhaps because it was restored", ErrCursor, from)
	}
	if err := onStart(from); err != nil {
		return err
	}
	f := e.follower(from, of, handle)
	if err := f.catchUp(ctx); err != nil { // A watch would get the whole history at once.
		return err
	}
	return f.run(ctx)
}

// follower passes each event after a cursor to a callback, exactly once.
type follower struct {
	*Events
	of     EventFilter
	handle func(*argonv1.Event, EventCursor) error
	// after is the position of the last event that was delivered.
	after EventCursor
	// seen is the revision up to which all events have been delivered.
	seen int64
}

func (e *Events) follower(from EventCursor, of EventFilter, handle func(*argonv1.Event, EventCursor) error) *follower {
	return &follower{Events: e, of: of, handle: handle, after: from, seen: from.revision - 1}
}

// run delivers events until ctx is done or the callback returns an error.
func (f *follower) run(ctx context.Context) error {
	for failures := 1; ; failures++ {
		before := f.seen
		if err := f.watch(ctx); err != nil {
			return err
		}
		if f.seen > before {
			failures = 1
		}
		if err := followBackoff.Wait(ctx, failures); err != nil {
			return err
		}
		// Read the missed events directly, because a watch cannot deliver them if etcd has
		// compacted that history.
		if err := f.catchUp(ctx); err != nil {
			return err
		}
	}
}

// watch delivers events until the watch breaks or the callback falls behind. It returns only the callback's errors.
func (f *follower) watch(ctx context.Context) error {
	var receiving sync.WaitGroup
	defer receiving.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	queue, first := make(chan *mvccpb.KeyValue, maxWaitingEvents), f.seen+1
	receiving.Go(func() { f.receive(ctx, first, queue) })
	for kv := range queue {
		if err := f.deliver(decodeEvents([]*mvccpb.KeyValue{kv}, kv.ModRevision, f.of)); err != nil {
			return err
		}
		f.seen = kv.ModRevision - 1 // The queue may end within a transaction.
	}
	return nil
}

// receive queues the events from the given revision on, and closes the queue when it is full or the watch breaks. It must not
// wait for the queue, because etcd's client would keep any number of events meanwhile.
func (e *Events) receive(ctx context.Context, revision int64, queue chan<- *mvccpb.KeyValue) {
	defer close(queue)
	watcher := NewWatcher(e.etcd.Client)
	defer watcher.Close()
	watch := watcher.Watch(clientv3.WithRequireLeader(ctx), e.prefix,
		clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithFilterDelete())
	for res := range watch {
		if res.Err() != nil {
			return
		}
		for _, x := range res.Events {
			select {
			case queue <- x.Kv:
			default:
				return
			}
		}
	}
}

// catchUp reads and delivers the events written after revision f.seen. It returns only the callback's errors.
func (f *follower) catchUp(ctx context.Context) error {
	for {
		page, revision, err := f.nextPage(ctx)
		if err != nil {
			return nil // the next round retries
		}
		if err := f.deliver(page); err != nil {
			return err
		}
		if len(page) < maxWaitingEvents {
			f.seen = revision
			return nil
		}
		f.seen = max(f.seen, f.after.revision-1)
	}
}

// nextPage returns the first maxWaitingEvents events that have not been delivered, and the catalog's revision.
func (f *follower) nextPage(ctx context.Context) (page []storedEvent, revision int64, err error) {
	end, err := f.beginScan(ctx, f.of)
	if err != nil {
		return nil, 0, err
	}
	defer end()
	res, err := f.etcd.Get(ctx, f.prefix, clientv3.WithPrefix(), clientv3.WithMinModRev(f.seen+1))
	if err != nil {
		return nil, 0, err
	}
	list := slices.DeleteFunc(decodeEvents(res.Kvs, res.Header.Revision, f.of), f.delivered)
	slices.SortFunc(list, inCommitOrder)
	return slices.Clone(list[:min(len(list), maxWaitingEvents)]), res.Header.Revision, nil
}

func (f *follower) delivered(ev storedEvent) bool { return ev.at.compare(f.after) <= 0 }

// deliver passes on the new events of a list in commit order.
func (f *follower) deliver(list []storedEvent) error {
	for _, ev := range slices.DeleteFunc(list, f.delivered) {
		f.after = ev.at
		if err := f.handle(ev.Event, ev.at); err != nil {
			return err
		}
	}
	return nil
}
