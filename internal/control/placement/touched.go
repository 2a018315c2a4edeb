package placement

import (
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Touched are the servers that may have more or less left after changes from one state to
// another. It takes as long as there are changes.
func Touched(was, is *catalog.State, changes catalog.Changes) map[string]struct{} {
	t := touched{}
	for r := range changes.Refs {
		if r.Kind == catalog.KindVolume && onlyClock(was.Volumes.Get(r.ID), is.Volumes.Get(r.ID)) {
			continue
		}
		for _, st := range []*catalog.State{was, is} {
			t.by(st, r)
		}
	}
	delete(t, "")
	return t
}

// onlyClock reports whether a volume's generation has advanced, and nothing else has happened to it. In a
// cluster at rest that is nearly all that does.
func onlyClock(was, is *argonv1.Volume) bool {
	if was == nil || was.GetGeneration() >= is.GetGeneration() {
		return false
	}
	then := proto.CloneOf(is)
	then.Meta, then.Generation, then.EqualBefore = was.GetMeta(), was.GetGeneration(), was.GetEqualBefore()
	return proto.Equal(was, then)
}

type touched map[string]struct{}

func (t touched) by(st *catalog.State, r catalog.Ref) {
	switch r.Kind {
	case catalog.KindServer, catalog.KindLease:
		t[r.ID] = struct{}{}
	case catalog.KindMachine:
		a := st.Machines.Get(r.ID).GetAssignment()
		t[a.GetServerId()], t[a.GetMigration().GetToServerId()] = struct{}{}, struct{}{}
	case catalog.KindVolume:
		t.primaries(st.Volumes.Get(r.ID))
		for c := range st.ClonesOfVolume(r.ID) { // what is still copied of them depends on its size
			t.primaries(c)
		}
	case catalog.KindImage:
		for _, c := range st.Images.Get(r.ID).GetCopies() {
			t[c.GetServerId()] = struct{}{}
		}
	case catalog.KindUsage: // how much is copied to other servers is measured here
		t[r.ID] = struct{}{}
		for v := range st.VolumesOn(r.ID) {
			for _, replica := range v.GetReplicas() {
				if !record.InSync(replica) {
					t.primaries(v)
				}
			}
		}
	}
}

func (t touched) primaries(v *argonv1.Volume) {
	for _, r := range v.GetReplicas() {
		t[r.GetServerId()] = struct{}{}
	}
}

// Ledgers gives ledgers to who places something now and then, without looking at each server
// each time. Safe for concurrent use.
type Ledgers struct {
	mu     sync.Mutex
	feed   *catalog.Feed
	ledger *Ledger
	last   *catalog.State
}

// NewLedgers makes them for the states of a view. Close them.
func NewLedgers(view *catalog.View) *Ledgers { return &Ledgers{feed: view.Feed()} }

// Close ends them.
func (l *Ledgers) Close() { l.feed.Close() }

// Of is a ledger that begins with a state of the view, or with one that somebody has made of
// such a state. What servers have left is as the view shows now.
func (l *Ledgers) Of(st *catalog.State) *Ledger {
	l.mu.Lock()
	defer l.mu.Unlock()
	now, changes := l.feed.Take()
	_, settings := changes.Refs[catalog.Ref{Kind: catalog.KindCluster}]
	switch {
	case now == nil:
		return NewLedger(st.Clone())
	case l.ledger == nil || changes.All || settings:
		l.ledger = NewLedger(now)
	default:
		l.ledger.Follow(now, maps.Keys(Touched(l.last, now, changes)))
	}
	l.last = now
	_ = l.ledger.candidates()
	return l.ledger.ForkTo(st)
}
