package admission

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/etcd"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// ErrToken is returned for a token that is malformed or no longer valid.
var ErrToken = errors.New("token refused")

const (
	tokenVersion = "argon1"
	// tokenIDBytes and tokenSecretBytes are the lengths of a token's random parts.
	tokenIDBytes     = 5
	tokenSecretBytes = 24
)

// Token is a join token. By default it admits one server, but its catalog record may allow more.
// Its text form is "argon1.<id>.<secret>.<fingerprint>". The ID is in hex. The fingerprint is the
// SHA-256 of the CA certificate. The secret and the fingerprint are in unpadded URL-safe base64.
type Token struct {
	id          string
	secret      []byte
	Fingerprint [sha256.Size]byte
}

// NewToken generates a token that pins the CA with the given fingerprint.
func NewToken(fingerprint [sha256.Size]byte) Token {
	t := Token{secret: make([]byte, tokenSecretBytes), Fingerprint: fingerprint}
	id := make([]byte, tokenIDBytes)
	// Since Go 1.24, rand.Read never returns an error.
	_, _ = rand.Read(id)
	_, _ = rand.Read(t.secret)
	t.id = hex.EncodeToString(id)
	return t
}

// String returns the token's text, which includes its secret.
func (t Token) String() string {
	return strings.Join([]string{
		tokenVersion, t.id,
		base64.RawURLEncoding.EncodeToString(t.secret),
		base64.RawURLEncoding.EncodeToString(t.Fingerprint[:]),
	}, ".")
}

// ParseToken parses a token's text form. It returns ErrToken if the text is malformed.
func ParseToken(text string) (Token, error) {
	const advice = "check that the token was copied completely"
	parts := strings.Split(strings.TrimSpace(text), ".")
	if len(parts) != 4 || parts[0] != tokenVersion {
		return Token{}, fmt.Errorf("%w: not an Argon join token: %s", ErrToken, advice)
	}
	id, err := hex.DecodeString(parts[1])
	if err != nil || len(id) != tokenIDBytes {
		return Token{}, fmt.Errorf("%w: malformed ID: %s", ErrToken, advice)
	}
	strict := base64.RawURLEncoding.Strict()
	secret, err := strict.DecodeString(parts[2])
	if err != nil || len(secret) != tokenSecretBytes {
		return Token{}, fmt.Errorf("%w: malformed secret: %s", ErrToken, advice)
	}
	fingerprint, err := strict.DecodeString(parts[3])
	if err != nil || len(fingerprint) != sha256.Size {
		return Token{}, fmt.Errorf("%w: malformed fingerprint: %s", ErrToken, advice)
	}
	t := Token{id: hex.EncodeToString(id), secret: secret, Fingerprint: [sha256.Size]byte(fingerprint)}
	if t.String() != strings.TrimSpace(text) { // Both decoders accept non-canonical encodings.
		return Token{}, fmt.Errorf("%w: malformed encoding: %s", ErrToken, advice)
	}
	return t, nil
}

// secretHash returns the hash of the token's secret. The catalog stores this hash instead of the
// secret. The secret has 192 random bits, so a plain hash is sufficient.
func (t Token) secretHash() []byte {
	h := sha256.Sum256(t.secret)
	return h[:]
}

// check validates the token against its catalog record. The error reveals nothing about the token
// to a caller that does not know the secret.
func (t Token) check(rec *argonv1.Token, now time.Time) error {
	switch {
	case subtle.ConstantTimeCompare(t.secretHash(), rec.GetSecretHash()) != 1:
		return fmt.Errorf("%w: unknown to this cluster or deleted", ErrToken)
	case rec.GetUsedBy() != "":
		return fmt.Errorf("%w: already used", ErrToken)
	case !now.Before(rec.GetExpires().AsTime()):
		return fmt.Errorf("%w: expired at %s", ErrToken, rec.GetExpires().AsTime().UTC().Format(time.RFC3339))
	}
	return nil
}

// recordTokenUse adds an admitted server to the token's record, and marks the token as used once
// its limit is reached.
func recordTokenUse(rec *argonv1.Token, serverID string) {
	rec.Admitted = append(rec.Admitted, serverID)
	if len(rec.GetAdmitted()) >= int(rec.GetServers()) {
		rec.UsedBy = serverID
	}
}

// ErrLabels is returned when a joining server without the vote role requests labels.
var ErrLabels = errors.New("a server without the vote role cannot choose its labels")

// grantRoles limits a joining server to the roles that its join token allows. A server that
// requested no roles receives the token's roles. That default does not apply to a witness or to a
// server that rejoins with an existing record. grantRoles returns ErrToken if the server needs a
// role that the token does not allow.
func grantRoles(s *argonv1.Server, tok *argonv1.Token, asked []argonv1.Role, returning bool) error {
	if allowed := tok.GetRoles(); len(allowed) > 0 {
		has := record.Roles(s)
		granted := slices.DeleteFunc(slices.Clone(has), func(r argonv1.Role) bool { return !slices.Contains(allowed, r) })
		if fixed := len(asked) > 0 || s.GetWitness() || returning; len(granted) == 0 || fixed && len(granted) < len(has) {
			return fmt.Errorf("%w: it allows only the roles %s: request those, or use another token", ErrToken, record.RoleList(allowed))
		}
		if len(granted) < len(has) {
			record.SetRoles(s, granted)
		}
	}
	if record.LacksRole(s, record.RoleVote) && !returning && len(s.GetMeta().GetLabels()) > 0 {
		return ErrLabels
	}
	return nil
}

// CheckToken returns ErrToken, with the reason, if the token cannot admit a server.
func (a *Admitter) CheckToken(ctx context.Context, text string) error {
	p, err := a.session()
	if err != nil {
		return err
	}
	tok, err := ParseToken(text)
	if err != nil {
		return err
	}
	_, err = tokenRecord(ctx, p, tok, a.now())
	return err
}

// tokenRecord returns the record of a token. It returns ErrToken if the token is invalid.
func tokenRecord(ctx context.Context, p *etcd.Session, tok Token, now time.Time) (*argonv1.Token, error) {
	rec, err := p.Store.Tokens.Get(ctx, tok.id)
	if errors.Is(err, catalog.ErrNotFound) {
		rec, err = &argonv1.Token{}, nil
	}
	if err != nil {
		return nil, err
	}
	return rec, tok.check(rec, now)
}

// CreateToken creates a join token that admits the given number of servers and expires after ttl.
// The servers can have only the given roles; an empty list allows all roles. Only the hash of the
// secret is stored, so the returned text cannot be retrieved later.
func (a *Admitter) CreateToken(
	ctx context.Context, servers uint32, ttl time.Duration, roles ...argonv1.Role,
) (string, *argonv1.Token, error) {
	p, err := a.session()
	if err != nil {
		return "", nil, err
	}
	if ttl <= 0 {
		return "", nil, fmt.Errorf("invalid token TTL %v (must be positive)", ttl)
	}
	now := a.now()
	if err := dropOldTokens(ctx, p, now); err != nil {
		return "", nil, err
	}
	t := NewToken(pki.FingerprintOf(p.Credentials.Bundle().CA()))
	rec := &argonv1.Token{
		Id:         t.id,
		SecretHash: t.secretHash(),
		Created:    timestamppb.New(now),
		Expires:    timestamppb.New(now.Add(ttl)),
		Servers:    servers,
		Roles:      roles,
	}
	if err := p.Store.Tokens.Create(ctx, rec); err != nil {
		return "", nil, fmt.Errorf("create token: %w", err)
	}
	return t.String(), withoutHash(rec), nil
}

// TokenRetention is how long an expired token remains listed.
const TokenRetention = 7 * 24 * time.Hour

// dropOldTokens deletes the join tokens that expired at least TokenRetention ago, whether or not
// they were used.
func dropOldTokens(ctx context.Context, p *etcd.Session, now time.Time) error {
	list, err := p.Store.Tokens.List(ctx)
	if err != nil {
		return err
	}
	for _, rec := range list {
		if now.Sub(rec.GetExpires().AsTime()) < TokenRetention {
			continue
		}
		err := p.Store.Tokens.Delete(ctx, rec)
		if err != nil && !errors.Is(err, catalog.ErrNotFound) {
			return err
		}
	}
	return nil
}

// ListTokens lists all tokens, including used and expired ones, oldest first.
func (a *Admitter) ListTokens(ctx context.Context) ([]*argonv1.Token, error) {
	p, err := a.session()
	if err != nil {
		return nil, err
	}
	list, err := p.Store.Tokens.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, rec := range list {
		withoutHash(rec)
	}
	slices.SortFunc(list, func(x, y *argonv1.Token) int {
		return x.GetCreated().AsTime().Compare(y.GetCreated().AsTime())
	})
	return list, nil
}

// DeleteToken revokes a token. It returns catalog.ErrNotFound if the token does not exist.
func (a *Admitter) DeleteToken(ctx context.Context, id string) error {
	p, err := a.session()
	if err != nil {
		return err
	}
	rec, err := p.Store.Tokens.Get(ctx, id)
	if err != nil {
		return err
	}
	return p.Store.Tokens.Delete(ctx, rec)
}

// withoutHash clears the secret hash, so that the record can be shown to callers.
func withoutHash(rec *argonv1.Token) *argonv1.Token {
	rec.SecretHash = nil
	return rec
}
