package catalog

import (
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Ref identifies a record by its kind, as spelled in its key, and its ID.
type Ref struct{ Kind, ID string }

// maxTrackedChanges is the maximum number of changed records that a Feed lists individually. A
// consumer that has fallen further behind gains little from a longer list.
const maxTrackedChanges = 100_000

// Changes lists the records that differ between two states.
type Changes struct {
	// All is true if anything may have changed, in which case Refs is meaningless.
	All  bool
	Refs map[Ref]struct{}
}

// None reports whether nothing has changed.
func (c Changes) None() bool { return !c.All && len(c.Refs) == 0 }

// Any reports whether a record of one of the given kinds may have changed.
func (c Changes) Any(kinds ...string) bool {
	for r := range c.Refs {
		if slices.Contains(kinds, r.Kind) {
			return true
		}
	}
	return c.All
}

// Add merges later changes into c.
func (c *Changes) Add(later Changes) {
	switch {
	case c.All:
	case later.All, len(c.Refs)+len(later.Refs) > maxTrackedChanges:
		*c = Changes{All: true}
	default:
		if c.Refs == nil {
			c.Refs = make(map[Ref]struct{}, len(later.Refs))
		}
		maps.Copy(c.Refs, later.Refs)
	}
}

// Feed tells one consumer of a View which records have changed since the consumer last asked, so
// that the consumer's work is proportional to the changes. It is safe for concurrent use.
type Feed struct {
	view *View
	got  Changes // guarded by view.mu
}

// Feed returns a new feed, whose first Take reports everything as changed. The caller must Close
// it.
func (v *View) Feed() *Feed {
	f := &Feed{view: v, got: Changes{All: true}}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.feeds[f] = struct{}{}
	return f
}

// Close unregisters the feed.
func (f *Feed) Close() {
	f.view.mu.Lock()
	defer f.view.mu.Unlock()
	delete(f.view.feeds, f)
}

// Take returns the latest state, or nil before the first read, and the changes since the previous
// Take. The changes may include records that are actually unchanged.
func (f *Feed) Take() (*State, Changes) {
	f.view.mu.Lock()
	defer f.view.mu.Unlock()
	if f.view.state == nil {
		return nil, Changes{}
	}
	got := f.got
	f.got = Changes{}
	return f.view.state, got
}

// changesOf returns the changes in a batch of watch events.
func changesOf(events []*clientv3.Event) Changes {
	c := Changes{Refs: make(map[Ref]struct{}, len(events))}
	for _, e := range events {
		kind, id, _ := strings.Cut(strings.TrimPrefix(string(e.Kv.Key), statePrefix), "/")
		c.Refs[Ref{kind, id}] = struct{}{}
	}
	return c
}
