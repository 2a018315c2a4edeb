package mirror

import (
	"testing"
	"time"

	"github.com/argon-cluster/argon/internal/volume/wire"
)

// A replica that returns stays in the in-sync set, unless it has lost writes or the catalog may
// have removed it.
func TestReinstate(t *testing.T) {
	for _, tt := range []struct {
		name        string
		sent        bool
		incarnation uint64
		want        bool
	}{
		{"proposal not sent", false, 1, true},
		{"proposal sent", true, 1, false},
		{"replica restarted", false, 2, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := servingCore(t, testVolume(inSyncState, inSyncState))
			c.PeerDown(0, 2, 1, false)
			barrier, _ := sent(c.Tick(time.Second), wire.Flush)
			c.Reply(time.Second, 1, 1, barrier.ID, wire.Info{}, nil)
			if tt.sent {
				c.SendProposal()
			}
			c.PeerUp(time.Minute, 2, 2, wire.Info{Incarnation: tt.incarnation, Health: wire.Good})
			if kept := len(c.SendProposal().InSync) == 2; kept != tt.want || c.Trusts(2) != tt.want {
				t.Errorf("replica proposed = %v and trusted = %v, want %v", kept, c.Trusts(2), tt.want)
			}
		})
	}
}
