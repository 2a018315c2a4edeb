package cluster

import (
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/certs"
	"github.com/argon-cluster/argon/internal/cluster/lease"
	"github.com/argon-cluster/argon/internal/cluster/maintenance"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
)

// Admin combines the components of a Member that have administrative operations. API handlers use
// it through resource.Members, which omits the background loops.
type Admin struct {
	*admission.Admitter
	*certs.Issuer
	*recovery.Backups
	*lease.Election
	*maintenance.Runner

	member *Member
}

// Admin returns the member's administrative operations.
func (m *Member) Admin() Admin {
	return Admin{m.Admission, m.Issuer, m.Backups, m.Election, m.Maintenance, m}
}

// KeyPin returns the base64 SHA-256 of this server's public key.
func (a Admin) KeyPin() string { return a.member.KeyPin() }
