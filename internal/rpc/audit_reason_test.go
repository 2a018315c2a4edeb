package rpc

import (
	"testing"

	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

func TestRevokedCredentialIsAuditedAsInvalid(t *testing.T) {
	w := newTenants(t)
	user := w.member("gone", authz.Viewer, "shop")
	w.root.ok("DeleteUser", `{"name": "gone"}`)
	user.fails("revoked", "ListMachines", "{}")
	if log := w.root.ok("ListEvents", `{"kind": %q}`, record.AuditKind); !log.has("invalid-credential") {
		t.Errorf("the audit log lacks the reason: %s", log)
	}
}
