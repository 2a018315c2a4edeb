package machines

import (
	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
)

// CheckStored validates the spec of a stored virtual machine as the API would.
func CheckStored(m *catalogv1.Machine) error {
	return checkSpec(m.GetMeta().GetName(), proto.CloneOf(m.GetSpec()))
}
