// Package kinds lists the kinds that have the standard methods. It contains no rules.
package kinds

import (
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/devicepools"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/notifiers"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/standard"
)

// All returns the rules of every kind in argonv1.Resource.
func All() standard.Kinds {
	return standard.Kinds{
		access.GroupKind(),
		access.ProjectKind(),
		access.UserKind(),
		backups.PolicyKind(),
		backups.TargetKind(),
		devicepools.Kind(),
		firewall.Kind(),
		networks.FloatingIPKind(),
		networks.Kind(),
		notifiers.Kind(),
		secrets.Kind(),
	}
}
