package mirror

import (
	"slices"
	"testing"

	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

func TestFlushPrediction(t *testing.T) {
	// Each letter in the user field is a client request: write (w), flush (f) or read (r). The
	// letter at the same position in the asked field is what the replica receives: the same
	// request, a write with FUA (W), or nothing (-).
	for name, tt := range map[string]struct{ user, asked string }{
		"the first flush is always sent":  {"ff", "f-"},
		"log writes":                      {"wfwfwfwfwfwrf", "wfwfwfwfW-Wr-"},
		"a wrong prediction happens once": {"wfwfwfwfwwfwf", "wfwfwfwfWwfwf"},
		"writes in pairs":                 {"wwfwwfwwfwwfwwf", "wwfwwfwwfwwfwwf"},
	} {
		c, asked := servingCore(t, testVolume(inSyncState)), ""
		for _, letter := range tt.user {
			r := &volume.Request{Op: volume.OpFlush}
			if op, ok := map[rune]volume.Op{'w': volume.OpWrite, 'r': volume.OpRead}[letter]; ok {
				r = &volume.Request{Op: op, Len: 512, Data: make([]byte, 512)}
			}
			effects := c.Submit(0, r)
			if e := effects[0]; !e.Send {
				letter = '-'
			} else if effects = c.Reply(0, 1, 1, e.ID, wire.Info{}, nil); e.FUA {
				letter = 'W'
			}
			if asked += string(letter); !slices.ContainsFunc(effects, func(e Effect) bool { return e.Complete == r }) {
				t.Errorf("%s: request did not complete after %s", name, asked)
			}
		}
		if asked != tt.asked {
			t.Errorf("%s: replica received %s, want %s", name, asked, tt.asked)
		}
	}
}
