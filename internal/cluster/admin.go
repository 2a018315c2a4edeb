package cluster

import (
	"context"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// Admin gives API handlers the administrative operations of a Member, without access to its
// lifecycle or its background loops.
type Admin struct{ member *Member }

// Admin returns the member's administrative operations.
func (m *Member) Admin() Admin { return Admin{m} }

// Admit admits a joining server.
func (a Admin) Admit(ctx context.Context, req *argonv1.AdmitRequest) (*argonv1.AdmitResponse, error) {
	return a.member.Admission.Admit(ctx, req)
}

// CreateToken creates a join token.
func (a Admin) CreateToken(ctx context.Context, servers uint32, ttl time.Duration, roles ...argonv1.Role) (string, *argonv1.Token, error) {
	return a.member.Admission.CreateToken(ctx, servers, ttl, roles...)
}

// CheckToken returns an error unless a join token is valid.
func (a Admin) CheckToken(ctx context.Context, token string) error {
	return a.member.Admission.CheckToken(ctx, token)
}

// ListTokens lists the join tokens.
func (a Admin) ListTokens(ctx context.Context) ([]*argonv1.Token, error) {
	return a.member.Admission.ListTokens(ctx)
}

// DeleteToken deletes a join token.
func (a Admin) DeleteToken(ctx context.Context, id string) error {
	return a.member.Admission.DeleteToken(ctx, id)
}

// IssueClient issues a client certificate.
func (a Admin) IssueClient(
	ctx context.Context, req *argonv1.IssueClientCertificateRequest, owner *catalogv1.User, ttl time.Duration, by string,
) (string, error) {
	return a.member.Issuer.IssueClient(ctx, req, owner, ttl, by)
}

// Renew renews another server's certificate.
func (a Admin) Renew(ctx context.Context, req *argonv1.RenewCertificateRequest) (*argonv1.RenewCertificateResponse, error) {
	return a.member.Issuer.Renew(ctx, req)
}

// RotateCA starts a CA rotation.
func (a Admin) RotateCA(ctx context.Context) (*argonv1.Cluster, error) {
	return a.member.Issuer.RotateCA(ctx)
}

// Backup streams a backup of the catalog.
func (a Admin) Backup(ctx context.Context, omitKeys bool, send func([]byte) error) error {
	return a.member.Backups.Backup(ctx, omitKeys, send)
}

// LeaderID returns the leader's ID, or an empty string if it is unknown.
func (a Admin) LeaderID(ctx context.Context) string {
	return a.member.Election.LeaderID(ctx)
}

// CatalogLoad returns the catalog's size and quota.
func (a Admin) CatalogLoad(ctx context.Context) (*argonv1.CatalogUsage, error) {
	return a.member.Maintenance.CatalogLoad(ctx)
}

// KeyPin returns the base64 SHA-256 of this server's public key.
func (a Admin) KeyPin() string {
	return a.member.KeyPin()
}
