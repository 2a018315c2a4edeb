package subvolumes

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

func TestExistingLayoutIsProtectedOnce(t *testing.T) {
	for _, protected := range []bool{false, true} {
		share := &catalogv1.App{Subvolume: &argonv1.Subvolume{Path: "/volumes/home", LayoutProtected: protected}}
		if settled := nextStep(catalog.NewState(), share) == nil; settled != protected {
			t.Errorf("layout protected = %t: settled = %t", protected, settled)
		}
	}
}
