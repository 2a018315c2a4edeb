package server

import (
	"strings"
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestDrainDoesNotPromiseToMigrateInstances(t *testing.T) {
	got := drainEffects(&argonv1.ServerView{Machines: 1, Instances: 2})
	if len(got) != 2 || !strings.Contains(got[0], "live-migrated") || !strings.HasPrefix(got[1], "2 app instances") || strings.Contains(got[1], "migrated") {
		t.Errorf("got %q", got)
	}
}
