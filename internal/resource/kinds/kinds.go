// Package kinds lists the kinds that have the standard methods. It contains no rules.
package kinds

import (
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups"
	"github.com/argon-cluster/argon/internal/resource/devicepools"
	"github.com/argon-cluster/argon/internal/resource/externalshares"
	"github.com/argon-cluster/argon/internal/resource/firewall"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/notifiers"
	"github.com/argon-cluster/argon/internal/resource/routes"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/stores"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// All returns the rules of every kind in argonv1.Resource.
func All() standard.Kinds {
	return standard.Kinds{
		access.GroupKind(),
		access.ProjectKind(),
		access.UserKind(),
		apps.Kind(),
		backups.PolicyKind(),
		backups.TargetKind(),
		devicepools.Kind(),
		externalshares.Kind(),
		firewall.Kind(),
		routes.DomainKind(),
		routes.Kind(),
		images.Kind(),
		images.RegistryKind(),
		machines.Kind(),
		networks.FloatingIPKind(),
		networks.Kind(),
		notifiers.Kind(),
		secrets.Kind(),
		shares.Kind(),
		stores.Kind(),
		volumes.Kind(),
	}
}
