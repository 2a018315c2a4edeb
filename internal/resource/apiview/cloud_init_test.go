package apiview

import (
	"testing"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// TestViewDoesNotRedactRecord checks that the secrets are redacted only in a machine's API view.
// The catalog record from which the view is built must keep them.
func TestViewDoesNotRedactRecord(t *testing.T) {
	m := &catalogv1.Machine{Meta: &argonv1.Meta{Id: "M"}, Spec: &argonv1.MachineSpec{CloudInit: &argonv1.CloudInit{PasswordHash: "$6$a$b"}}}
	_ = Machine(&catalog.State{}, m)
	if m.GetSpec().GetCloudInit().GetPasswordHash() == "" {
		t.Error("building the view modified the record")
	}
}
