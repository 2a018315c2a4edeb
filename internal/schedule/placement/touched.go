package placement

import (
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// Touched returns the servers whose free capacity may differ between two states. The cost is linear
// in the number of changes.
func Touched(was, is *catalog.State, changes catalog.Changes) map[string]struct{} {
	t := touched{}
	for r := range changes.Refs {
		if r.Kind == catalog.KindVolume && onlyGenerationChanged(was.Volumes.Get(r.ID), is.Volumes.Get(r.ID)) {
			continue
		}
		for _, st := range []*catalog.State{was, is} {
			t.addRef(st, r)
		}
	}
	delete(t, "")
	return t
}

// onlyGenerationChanged reports whether a volume's generation has advanced and nothing else has
// changed. In an idle cluster, nearly all changes are of this kind.
func onlyGenerationChanged(was, is *catalogv1.Volume) bool {
	if was == nil || was.GetGeneration() >= is.GetGeneration() {
		return false
	}
	then := proto.CloneOf(is)
	then.Meta, then.Generation, then.EqualBefore = was.GetMeta(), was.GetGeneration(), was.GetEqualBefore()
	return proto.Equal(was, then)
}

type touched map[string]struct{}

func (t touched) addRef(st *catalog.State, r catalog.Ref) {
	switch r.Kind {
	case catalog.KindServer, catalog.KindLease:
		t[r.ID] = struct{}{}
	case catalog.KindMachine:
		a := st.Machines.Get(r.ID).GetAssignment()
		t[a.GetServerId()], t[a.GetMigration().GetToServerId()] = struct{}{}, struct{}{}
		t[a.GetStandby().GetServerId()] = struct{}{}
	case catalog.KindVolume:
		t.addReplicaServers(st.Volumes.Get(r.ID))
		for c := range st.ClonesOfVolume(r.ID) { // The amount that remains to be copied for a clone depends on the base's size.
			t.addReplicaServers(c)
		}
	case catalog.KindImage:
		for _, c := range st.Images.Get(r.ID).GetCopies() {
			t[c.GetServerId()] = struct{}{}
		}
	case catalog.KindStore:
		deployment := st.Stores.Get(r.ID).GetDeployment()
		for _, d := range deployment.GetDisks() {
			t[d.GetServerId()] = struct{}{}
		}
		for _, m := range deployment.GetMonitors() {
			t[m.GetServerId()] = struct{}{}
		}
	case catalog.KindUsage: // This server's usage determines how much is copied to other servers.
		t[r.ID] = struct{}{}
		for v := range st.VolumesOn(r.ID) {
			for _, replica := range v.GetReplicas() {
				if !record.InSync(replica) {
					t.addReplicaServers(v)
				}
			}
		}
	}
}

func (t touched) addReplicaServers(v *catalogv1.Volume) {
	for _, r := range v.GetReplicas() {
		t[r.GetServerId()] = struct{}{}
	}
}

// Ledgers maintains a ledger incrementally, so that occasional placements need not scan every
// server. It is safe for concurrent use.
type Ledgers struct {
	mu     sync.Mutex
	feed   *catalog.Feed
	ledger *Ledger
	last   *catalog.State
}

// NewLedgers returns a Ledgers that stays up to date with the given cached view of the catalog. The
// caller must close it.
func NewLedgers(view *catalog.View) *Ledgers { return &Ledgers{feed: view.Feed()} }

// Close stops following the view.
func (l *Ledgers) Close() { l.feed.Close() }

// Of returns a ledger for st. The state st must come from the catalog view that was passed to
// NewLedgers, or be derived from a state that did. The ledger takes the servers' free capacity from
// the view's latest state, which may be newer than st.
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
