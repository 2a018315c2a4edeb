package image

import (
	"testing"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func TestTreeExpiresAfterLastUse(t *testing.T) {
	idle, now := idleTrees{}, time.Now()
	i := &catalogv1.Image{Meta: &argonv1.Meta{Id: "i"}, SourceFormat: "app"}
	for n, step := range []struct{ inUse, want bool }{{false, false}, {true, false}, {true, false}, {false, false}, {false, true}} {
		now = now.Add(treeRetention)
		if got := idle.expired(i, step.inUse, now); got != step.want {
			t.Errorf("step %d: expired = %v", n, got)
		}
	}
}
