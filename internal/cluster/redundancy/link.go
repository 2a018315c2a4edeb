package redundancy

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

const (
	// linkInterval is the time between two checks of a server's links in a small cluster. It grows by the same time for
	// each linkServers servers, which bounds the probes that a voter receives.
	linkInterval, linkServers = time.Second, 50
	// linkTimeout is the timeout for one TCP handshake.
	linkTimeout = 250 * time.Millisecond
)

// Links decides whether this server has lost one of its two networks. It is safe for concurrent use.
type Links struct {
	serverID string
	state    func() *catalog.State
	probe    probeFunc
	// failure returns a channel that is closed when one of this server's connections has failed over.
	failure func() <-chan struct{}
	changed chan struct{}

	mainDown, dataDown atomic.Bool
}

// NewLinks returns Links that start with the verdicts in the server's record. state must not return nil.
func NewLinks(serverID string, state func() *catalog.State, paths *multipath.Monitor) *Links {
	l := &Links{serverID: serverID, state: state, probe: paths.Probe, failure: paths.Changed, changed: make(chan struct{}, 1)}
	l.mainDown.Store(state().Servers.Get(serverID).GetMainNetworkDown())
	l.dataDown.Store(state().Servers.Get(serverID).GetDataNetworkDown())
	return l
}

// MainDown reports whether the server has only the data network.
func (l *Links) MainDown() bool { return l.mainDown.Load() }

// DataDown reports whether the server has only the main network.
func (l *Links) DataDown() bool { return l.dataDown.Load() }

// Changed returns a channel that receives a value after a verdict has changed.
func (l *Links) Changed() <-chan struct{} { return l.changed }

// Run probes the voters until ctx is done.
func (l *Links) Run(ctx context.Context) error {
	for {
		failure, st := l.failure(), l.state()
		var voters []string
		for _, s := range st.Voters() {
			if id := s.GetMeta().GetId(); shareNetworks(st, l.serverID, id) {
				voters = append(voters, id)
			}
		}
		verdicts := l.probe.all(ctx, st, voters, linkTimeout)
		l.update(&l.mainDown, verdicts, multipath.AddressDown)
		l.update(&l.dataDown, verdicts, multipath.OtherDown)
		select {
		case <-failure:
		case <-time.After(linkInterval * time.Duration(1+st.Servers.Len()/linkServers)):
		case <-ctx.Done():
			return nil
		}
	}
}

func (l *Links) update(down *atomic.Bool, verdicts []multipath.Verdict, failed multipath.Verdict) {
	if is := len(verdicts) > 0 && isDown(verdicts, failed, down.Load()); down.Swap(is) != is {
		select {
		case l.changed <- struct{}{}:
		default:
		}
	}
}

// isDown reports whether most of the voters that respond at all have the verdict failed. If a network has split, that is true on
// the side with fewer voters, which is enough: traffic uses the data network if either of its two servers asks for it.
func isDown(verdicts []multipath.Verdict, failed multipath.Verdict, was bool) bool {
	down, up := 0, 0
	for _, v := range verdicts {
		if v == failed {
			down++
		} else if v != multipath.Inconclusive {
			up++
		}
	}
	if down+up == 0 {
		return was
	}
	return down > up
}
