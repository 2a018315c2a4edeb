package transfer

import (
	"bytes"
	"testing"

	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestProgressIsSilentWithoutTerminal(t *testing.T) {
	var errs bytes.Buffer
	sess := &session.Session{Err: &errs}
	p := sess.StartProgress("waiting")
	p.Set("still waiting")
	p.Stop()
	(&PhaseBar{Sess: sess}).Show("receiving", 1, 2)
	if errs.Len() > 0 {
		t.Errorf("printed %q", errs.String())
	}
}
