package catalog

import (
	"maps"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Ref names a record: its kind, as its key has it, and its id.
type Ref struct{ Kind, ID string }

// changesHeld is how many changes are told apart: of more than that, a user who has not
// asked for long has little.
const changesHeld = 100_000

// Changes are the records that differ between two states.
type Changes struct {
	// All: anything may have changed, and Refs says nothing.
	All  bool
	Refs map[Ref]struct{}
}

// None reports whether there are none.
func (c Changes) None() bool { return !c.All && len(c.Refs) == 0 }

// Any reports whether there may be one of these kinds.
func (c Changes) Any(kinds ...string) bool {
	for r := range c.Refs {
		if slices.Contains(kinds, r.Kind) {
			return true
		}
	}
	return c.All
}

// Add takes later changes in.
func (c *Changes) Add(later Changes) {
	switch {
	case c.All:
	case later.All, len(c.Refs)+len(later.Refs) > changesHeld:
		*c = Changes{All: true}
	default:
		if c.Refs == nil {
			c.Refs = make(map[Ref]struct{}, len(later.Refs))
		}
		maps.Copy(c.Refs, later.Refs)
	}
}

// Feed tells one user of a view what has changed since they last asked, so that their
// work is in proportion to that. Safe for concurrent use.
type Feed struct {
	view *View
	got  Changes // needs view.mu
}

// Feed begins one, at which everything is new. It lasts until Close.
func (v *View) Feed() *Feed {
	f := &Feed{view: v, got: Changes{All: true}}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.feeds[f] = struct{}{}
	return f
}

// Close ends it.
func (f *Feed) Close() {
	f.view.mu.Lock()
	defer f.view.mu.Unlock()
	delete(f.view.feeds, f)
}

// Take is the newest state, nil before the first was read, and what differs in it from
// the one that Take returned before. A record may be among the changes, and be the same.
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

// changesOf are what events of the catalog's watch change.
func changesOf(events []*clientv3.Event) Changes {
	c := Changes{Refs: make(map[Ref]struct{}, len(events))}
	for _, e := range events {
		kind, id, _ := strings.Cut(strings.TrimPrefix(string(e.Kv.Key), statePrefix), "/")
		c.Refs[Ref{kind, id}] = struct{}{}
	}
	return c
}
