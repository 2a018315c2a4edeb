package clusters

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource/resourcetest"
)

func TestImportAllowListIsValidated(t *testing.T) {
	resourcetest.WantError(t, checkSettings(&argonv1.Settings{ImportAllow: []string{"10.0.0.0/8", "registry.lan:5000"}}), 0, "")
	if err := checkSettings(&argonv1.Settings{ImportAllow: []string{"https://registry.lan"}}); err == nil {
		t.Error("a URL was accepted as an entry")
	}
}
