package catalog

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
)

const (
	// MaxEvents is the approximate number of events that are retained.
	MaxEvents = 10_000
	// trimEvery is the number of events that a catalog Store appends between two deletions of old
	// events.
	trimEvery = 64
	// eventsPerTxn is the maximum number of events written in one transaction.
	eventsPerTxn = 500
	// maxScans limits users' concurrent reads of a log. Each can hold all of its events, even if the user may see none.
	maxScans = 4
)

// Events is the cluster's event log. It retains about MaxEvents events (see expiredEvents), and is safe
// for concurrent use.
//
// Events are ordered by catalog revision and not by time, because a server's clock may be
// arbitrarily wrong. Events from such a server must not appear older than they are, and must not be
// retained longer than later events.
type Events struct {
	etcd     etcd
	prefix   string
	now      func() time.Time
	appended atomic.Int64
	scans    *semaphore.Weighted
}

func newEvents(e etcd, prefix string) *Events {
	return &Events{etcd: e, prefix: prefix, now: time.Now, scans: semaphore.NewWeighted(maxScans)}
}

// beginScan waits until fewer than maxScans reads for users are in progress. The cluster's own reads do not wait.
func (e *Events) beginScan(ctx context.Context, of EventFilter) (end func(), err error) {
	if of.Visible == nil {
		return func() {}, nil
	}
	ctx, cancel := e.etcd.withTimeout(ctx)
	defer cancel()
	if err := e.scans.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	return func() { e.scans.Release(1) }, nil
}

// EventFilter selects events. Empty fields match every event.
type EventFilter struct {
	Kind, Name string
	// ServerID matches events that were emitted by or are about this server.
	ServerID string
	// Before matches events that were written before the event with this ID.
	Before string
	// Since and Until are compared with the emitting servers' timestamps.
	Since, Until time.Time
	// Visible is set in a read for a user. It hides the events for which it returns false.
	Visible func(*argonv1.Event) bool
}

func (f EventFilter) matches(ev *argonv1.Event) bool {
	at := ev.GetTime().AsTime()
	return (f.Kind == "" || ev.GetKind() == f.Kind) && (f.Name == "" || ev.GetSubjectName() == f.Name) &&
		(f.ServerID == "" || ev.GetServerId() == f.ServerID || ev.GetSubjectId() == f.ServerID) &&
		(f.Since.IsZero() || !at.Before(f.Since)) && (f.Until.IsZero() || !at.After(f.Until)) && (f.Visible == nil || f.Visible(ev))
}

// Append writes events in the given order. It sets each event's ID, and its time if that is empty, and
// truncates long text. Appending the same event again, such as after a timeout, does not duplicate it.
func (e *Events) Append(ctx context.Context, events ...*argonv1.Event) error {
	for some := range slices.Chunk(events, eventsPerTxn) {
		if err := e.append(ctx, some); err != nil {
			return err
		}
	}
	return nil
}

func (e *Events) append(ctx context.Context, events []*argonv1.Event) error {
	// The sequence number in an event's ID is a catalog revision read just before the write. Events
	// that are written concurrently may therefore be ordered either way.
	revision, err := e.etcd.revision(ctx)
	if err != nil {
		return fmt.Errorf("catalog: get sequence number for event %s: %w", events[0].GetReason(), err)
	}
	for i, ev := range events {
		if ev.Time == nil {
			ev.Time = timestamppb.New(e.now())
		}
		fieldlimit.TruncateAll(ev)
		// Keep the ID of an earlier attempt. No other ID matches the event's content.
		if earlier := EventRevision(ev); earlier > revision || ev.GetId() != eventID(ev, earlier, i) {
			ev.Id = eventID(ev, revision, i)
		}
	}
	if remote := e.etcd.remote(); remote != nil && e.prefix == eventsPrefix {
		return remote.AppendEvents(ctx, events)
	}
	return e.write(ctx, events)
}

// write stores events, and occasionally deletes old ones. A rewritten event keeps its creation revision,
// so watches do not deliver it again.
func (e *Events) write(ctx context.Context, events []*argonv1.Event) error {
	var ops []clientv3.Op
	for _, ev := range events {
		value, err := proto.Marshal(ev)
		if err != nil {
			return fmt.Errorf("catalog: encode event %s: %w", ev.GetReason(), err)
		}
		ops = append(ops, clientv3.OpPut(e.prefix+ev.Id, string(value)))
	}
	if _, err := e.etcd.Txn(ctx, nil, ops, nil); err != nil {
		return fmt.Errorf("catalog: write event %s: %w", events[0].GetReason(), err)
	}
	n := int64(len(events))
	if before := e.appended.Add(n) - n; before%trimEvery != 0 && before/trimEvery == (before+n-1)/trimEvery {
		return nil
	}
	return e.trim(ctx, MaxEvents)
}

// eventID returns an ID that sorts by revision and then by position within the transaction. The ID ends
// with a hash of the event's content, a dot, and a hash of its owner.
func eventID(ev *argonv1.Event, revision int64, i int) string {
	content := proto.CloneOf(ev)
	content.Id = ""
	encoded, _ := proto.Marshal(content) // Events.write reports the error.
	sum, owner := sha256.Sum256(encoded), sha256.Sum256([]byte(eventOwner(ev)))
	return fmt.Sprintf("%016x-%03d%x.%x", revision, i, sum[:8], owner[:4])
}

// EventRevision returns the catalog revision just before an event was written.
func EventRevision(e *argonv1.Event) int64 { return eventNumber(e.GetId()) }

// eventNumber returns the revision in an event ID, or 0 if the ID is invalid.
func eventNumber(id string) int64 {
	number, _, _ := strings.Cut(id, "-")
	n, _ := strconv.ParseInt(number, 16, 64)
	return n
}

// keyAt returns the etcd key at which the events of the given revision begin. All events of that
// revision or a later one sort at or after this key.
func (e *Events) keyAt(revision int64) string {
	return fmt.Sprintf("%s%016x", e.prefix, max(revision, 0))
}

// List returns the latest events that match the filter, in write order. It returns at most limit
// events, or MaxEvents if limit is 0. A confined server gets only its own events.
func (e *Events) List(ctx context.Context, limit int, of EventFilter) ([]*argonv1.Event, error) {
	if remote := e.etcd.remote(); remote != nil && e.prefix == eventsPrefix {
		list, err := remote.ListEvents(ctx, limit, of.Kind, of.Name)
		return slices.DeleteFunc(list, func(ev *argonv1.Event) bool { return !of.matches(ev) }), err
	}
	list, _, err := e.list(ctx, limit, of)
	var events []*argonv1.Event
	for _, ev := range list {
		events = append(events, ev.Event)
	}
	return events, err
}

// list is like List, but also returns the revision of the result.
//
// It reads backwards from the newest event, in ranges of increasing size. This makes a short list
// cheap even if the history is long. It does not ask etcd for a reverse sort, because etcd would
// then read the whole range.
func (e *Events) list(ctx context.Context, limit int, of EventFilter) (list []storedEvent, revision int64, err error) {
	if limit <= 0 {
		limit = MaxEvents
	}
	end, err := e.beginScan(ctx, of)
	if err != nil {
		return nil, 0, fmt.Errorf("catalog: list events: %w", err)
	}
	defer end()
	res, err := e.etcd.Get(ctx, schemaKey, clientv3.WithCountOnly())
	if err != nil {
		return nil, 0, fmt.Errorf("catalog: list events: %w", err)
	}
	revision = res.Header.Revision
	newest, until := revision, clientv3.GetPrefixRangeEnd(e.prefix)
	if of.Before != "" {
		newest, until = eventNumber(of.Before), e.prefix+of.Before
	}
	for _, back := range []int64{1_000, 30_000, newest} {
		from := e.keyAt(newest - back)
		res, err := e.etcd.Get(ctx, from, clientv3.WithRange(until))
		if err != nil {
			return nil, 0, fmt.Errorf("catalog: list events: %w", err)
		}
		list, until = append(decodeEvents(res.Kvs, revision, of), list...), from
		if len(list) >= limit || back >= newest {
			break
		}
	}
	return slices.Clone(list[max(0, len(list)-limit):]), revision, nil // The caller may keep it for long.
}

// storedEvent is an event with its position.
type storedEvent struct {
	*argonv1.Event
	at EventCursor
}

func inCommitOrder(a, b storedEvent) int { return a.at.compare(b.at) }

// decodeEvents decodes the events that match the filter and are no newer than the given revision. A
// damaged event is replaced by a warning about it.
func decodeEvents(kvs []*mvccpb.KeyValue, revision int64, of EventFilter) []storedEvent {
	var list []storedEvent
	for _, kv := range kvs {
		if kv.CreateRevision > revision {
			continue
		}
		ev := &argonv1.Event{}
		if err := proto.Unmarshal(kv.Value, ev); err != nil {
			ev = &argonv1.Event{
				Id: strings.ToValidUTF8(path.Base(string(kv.Key)), "?"), Severity: argonv1.Severity_SEVERITY_WARNING,
				Kind: "catalog", Reason: "event-damaged", Message: "the event cannot be decoded",
			}
		}
		if of.matches(ev) {
			list = append(list, storedEvent{ev, EventCursor{kv.CreateRevision, ev.GetId()}})
		}
	}
	return list
}
