package cli

import (
	"testing"

	"github.com/argon-cluster/argon/internal/catalog"
)

// No controller runs, so only an app's first revision counts as verified.
func TestRollbackOfSecrets(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("good", "secret set pw", 0, "")
	for _, step := range []struct {
		stdin, command string
		version        uint32
	}{
		{"", "app run db --image app --env-secret PW=pw", 1},
		{"bad", "secret set pw", 2},
		{"worse", "secret set pw", 3},
		{"", "app rollback db", 1},
		{"", "app scale db 2", 1},
		{"", "app update db --env FIXED=1", 3},
	} {
		a.expect(step.stdin, step.command+" --no-wait", 0, "")
		use := catalog.Named(&a.state().Apps, "db").GetSpec().GetTemplate().GetContainer().GetSecrets()[0]
		if use.GetVersion() != step.version {
			t.Fatalf("%s: the app uses version %d, want %d", step.command, use.GetVersion(), step.version)
		}
	}
}

func TestRollbackCreatesNoEmptyVolume(t *testing.T) {
	t.Parallel()
	a := newApplyTester(t)
	a.expect("", "app run db --image app --volume rows:/a --no-wait", 0, "")
	a.expect("", "app update db --remove-volume rows --no-wait", 0, "")
	a.expect("", "app rollback db --no-wait", 1, "volume rows no longer exists")
}
