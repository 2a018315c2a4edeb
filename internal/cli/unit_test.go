package cli

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cluster"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/install"
)

// systemd restarts a server indefinitely, except after errors that a restart cannot fix.
func TestUnitDoesNotRestartAfterFatalErrors(t *testing.T) {
	for _, line := range []string{"StartLimitIntervalSec=0", "Restart=always", "Type=notify", "TimeoutStartSec=infinity", fmt.Sprintf("RestartPreventExitStatus=%d", command.ExitFinal)} {
		if !strings.Contains(install.Unit, "\n"+line+"\n") {
			t.Errorf("unit lacks the line %s", line)
		}
	}
	for _, tt := range []struct {
		err  error
		want int
	}{
		{identity.ErrRemoved, command.ExitFinal},
		{pki.ErrSuperseded, command.ExitFinal},
		{identity.ErrLayout, command.ExitFinal},
		{catalog.ErrSchema, command.ExitFinal},
		{cluster.ErrNotRunning, command.ExitFailed},
		{os.ErrPermission, command.ExitFailed}, // a disk may be mounted read-only and repaired later
	} {
		sess := &session.Session{Err: new(strings.Builder), Started: true}
		if got := exit(sess, fmt.Errorf("server: %w", errors.Join(tt.err, errors.New("and more")))); got != tt.want {
			t.Errorf("%v: exit code %d, want %d", tt.err, got, tt.want)
		}
	}
}
