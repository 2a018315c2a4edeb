package workload

import (
	"strings"
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestCheckpointsInOneSecondGetDistinctNames(t *testing.T) {
	f, now, long := newFixture("a"), time.Now(), strings.Repeat("x", 62)
	taken := map[string]bool{}
	for _, machine := range []string{"web", "web", "web", long + "1", long + "2"} {
		m := &catalogv1.Machine{Meta: &argonv1.Meta{Name: machine, Project: "shop"}}
		name := defaultCheckpointName(f.State, m, now)
		if taken[name] || len(name) > 63 {
			t.Errorf("the name %s is taken or too long", name)
		}
		taken[name] = true
		f.Checkpoints.Put(name, &catalogv1.Checkpoint{Meta: &argonv1.Meta{Id: name, Name: name, Project: "shop"}})
	}
}
