package redundancy

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/multipath"
)

const (
	// linkInterval is the time between two checks of a server's main link in a small cluster. It grows by the same time for
	// each linkServers servers, which bounds the probes that a voter receives.
	linkInterval, linkServers = time.Second, 50
	// linkTimeout is the timeout for one TCP handshake.
	linkTimeout = 250 * time.Millisecond
)

// MainLink decides whether this server has lost the main network while it still has the data network. It is safe for concurrent
// use.
type MainLink struct {
	serverID string
	state    func() *catalog.State
	probe    probeFunc
	// failure returns a channel that is closed when one of this server's connections has failed over.
	failure func() <-chan struct{}
	changed chan struct{}
	down    atomic.Bool
}

// NewMainLink returns a MainLink that starts with the verdict in the server's record. state must not return nil.
func NewMainLink(serverID string, state func() *catalog.State, paths *multipath.Monitor) *MainLink {
	l := &MainLink{serverID: serverID, state: state, probe: paths.Probe, failure: paths.Changed, changed: make(chan struct{}, 1)}
	l.down.Store(state().Servers.Get(serverID).GetMainNetworkDown())
	return l
}

// Down returns the latest verdict.
func (l *MainLink) Down() bool { return l.down.Load() }

// Changed returns a channel that receives a value after the verdict has changed.
func (l *MainLink) Changed() <-chan struct{} { return l.changed }

// Run probes the voters until ctx is done.
func (l *MainLink) Run(ctx context.Context) error {
	for {
		failure, st := l.failure(), l.state()
		var voters []string
		for _, s := range st.Voters() {
			if id := s.GetMeta().GetId(); shareNetworks(st, l.serverID, id) {
				voters = append(voters, id)
			}
		}
		was := l.Down()
		if is := len(voters) > 0 && isDown(l.probe.all(ctx, st, voters, linkTimeout), was); is != was {
			l.down.Store(is)
			select {
			case l.changed <- struct{}{}:
			default:
			}
		}
		select {
		case <-failure:
		case <-time.After(linkInterval * time.Duration(1+st.Servers.Len()/linkServers)):
		case <-ctx.Done():
			return nil
		}
	}
}

// isDown reports whether most of the voters that respond at all do so only on the data network. If the network has split, that is
// true on the side with fewer voters, which is enough: traffic uses the data network if either of its two servers asks for it.
func isDown(verdicts []multipath.Verdict, was bool) bool {
	down, up := 0, 0
	for _, v := range verdicts {
		if v == multipath.AddressDown {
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
