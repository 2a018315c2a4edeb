package machines

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// CheckStored validates the spec of a stored virtual machine as the API would.
func CheckStored(m *argonv1.Machine) error {
	return checkSpec(m.GetMeta().GetName(), proto.CloneOf(m.GetSpec()))
}
