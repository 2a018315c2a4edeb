package apiview

import (
	"testing"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// The state that a handler works with has everything.
func TestOnlyViewsAreWithoutSecrets(t *testing.T) {
	m := &argonv1.Machine{Meta: &argonv1.Meta{Id: "M"}, Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{PasswordHash: "$6$a$b"}}}
	_ = Machine(&catalog.State{}, m)
	if m.GetSpec().GetCloudInit().GetPasswordHash() == "" {
		t.Error("the record itself was changed")
	}
}
