package networkops

import (
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// CheckStoredRule validates a stored firewall rule as the API would.
func CheckStoredRule(st *catalog.State, r *argonv1.FirewallRule) error {
	return checkRule(st, proto.CloneOf(r), r.GetSpec())
}
