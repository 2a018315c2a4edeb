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

// ErrToken: the token is no token, or is not good any more.
var ErrToken = errors.New("token refused")

const (
	tokenVersion = "argon1"
	// tokenIDBytes and tokenSecretBytes are random.
	tokenIDBytes     = 5
	tokenSecretBytes = 24
)

// Token lets servers join, one unless its record says more. Its text is
// "argon1.<id>.<secret>.<fingerprint>": the id in hex; the secret and the
// SHA-256 of the authority's certificate in URL-safe base64 without padding.
type Token struct {
	id          string
	secret      []byte
	Fingerprint [sha256.Size]byte
}

// NewToken generates a token that pins the CA with the given fingerprint.
func NewToken(fingerprint [sha256.Size]byte) Token {
	t := Token{secret: make([]byte, tokenSecretBytes), Fingerprint: fingerprint}
	id := make([]byte, tokenIDBytes)
	// Since Go 1.24 Read does not fail.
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

// ParseToken reads a token's text. ErrToken.
func ParseToken(text string) (Token, error) {
	const advice = "copy it whole from the output of `argon token create`"
	parts := strings.Split(strings.TrimSpace(text), ".")
	if len(parts) != 4 || parts[0] != tokenVersion {
		return Token{}, fmt.Errorf("%w: it is not a token of Argon: %s", ErrToken, advice)
	}
	id, err := hex.DecodeString(parts[1])
	if err != nil || len(id) != tokenIDBytes {
		return Token{}, fmt.Errorf("%w: its id is damaged: %s", ErrToken, advice)
	}
	strict := base64.RawURLEncoding.Strict()
	secret, err := strict.DecodeString(parts[2])
	if err != nil || len(secret) != tokenSecretBytes {
		return Token{}, fmt.Errorf("%w: its secret is damaged: %s", ErrToken, advice)
	}
	fingerprint, err := strict.DecodeString(parts[3])
	if err != nil || len(fingerprint) != sha256.Size {
		return Token{}, fmt.Errorf("%w: its fingerprint is damaged: %s", ErrToken, advice)
	}
	t := Token{id: hex.EncodeToString(id), secret: secret, Fingerprint: [sha256.Size]byte(fingerprint)}
	if t.String() != strings.TrimSpace(text) { // both decoders forgive more than one spelling
		return Token{}, fmt.Errorf("%w: it is damaged: %s", ErrToken, advice)
	}
	return t, nil
}

// secretHash is what the catalog keeps of a secret. The secret is 192 random
// bits, so a plain hash is enough.
func (t Token) secretHash() []byte {
	h := sha256.Sum256(t.secret)
	return h[:]
}

// check says why a token that was shown is not good. Who does not know the
// secret learns nothing about the token.
func (t Token) check(rec *argonv1.Token, now time.Time) error {
	switch {
	case subtle.ConstantTimeCompare(t.secretHash(), rec.GetSecretHash()) != 1:
		return fmt.Errorf("%w: it is not one of this cluster, or was deleted: make one with `argon token create`", ErrToken)
	case rec.GetUsedBy() != "":
		return fmt.Errorf("%w: it was used already: make another with `argon token create`", ErrToken)
	case !now.Before(rec.GetExpires().AsTime()):
		return fmt.Errorf("%w: it expired at %s: make another with `argon token create`", ErrToken, rec.GetExpires().AsTime().UTC().Format(time.RFC3339))
	}
	return nil
}

// admit notes a server that the token lets in. It is used up by the last one.
func admit(rec *argonv1.Token, serverID string) {
	rec.Admitted = append(rec.Admitted, serverID)
	if len(rec.GetAdmitted()) >= int(rec.GetServers()) {
		rec.UsedBy = serverID
	}
}

// grantRoles limits a joining server to the roles that its token allows. A server that has asked for
// none gets the token's roles, unless it is a witness or returns to an existing record. ErrToken.
func grantRoles(s *argonv1.Server, tok *argonv1.Token, asked []argonv1.Role, returning bool) error {
	if allowed := tok.GetRoles(); len(allowed) > 0 {
		has := record.Roles(s)
		granted := slices.DeleteFunc(slices.Clone(has), func(r argonv1.Role) bool { return !slices.Contains(allowed, r) })
		if fixed := len(asked) > 0 || s.GetWitness() || returning; len(granted) == 0 || fixed && len(granted) < len(has) {
			return fmt.Errorf("%w: it allows only the roles %s: ask for those with --roles, or make another with `argon token create`", ErrToken, record.RoleList(allowed))
		}
		if len(granted) < len(has) {
			record.SetRoles(s, granted)
		}
	}
	if record.LacksRole(s, record.RoleVote) && !returning && len(s.GetMeta().GetLabels()) > 0 {
		return errors.New("a server without the vote role cannot choose its labels: set them with `argon server set --label`")
	}
	return nil
}

// CheckToken says why a token does not let a server join. ErrToken.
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

// tokenRecord is the record of a token that is good. ErrToken.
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

// CreateToken makes a token that lets some servers join within ttl, with at most the given
// roles; none allows all. The text is not kept: only the hash of its secret is.
func (a *Admitter) CreateToken(ctx context.Context, servers uint32, ttl time.Duration, roles ...argonv1.Role) (string, *argonv1.Token, error) {
	p, err := a.session()
	if err != nil {
		return "", nil, err
	}
	if ttl <= 0 {
		return "", nil, fmt.Errorf("a token for %v: give a time above zero", ttl)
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
		return "", nil, fmt.Errorf("create a token: %w", err)
	}
	return t.String(), withoutHash(rec), nil
}

// TokenRetention is how long a token that expired is still listed.
const TokenRetention = 7 * 24 * time.Hour

// dropOldTokens forgets tokens, used or not, that expired long ago.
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

// ListTokens lists all tokens, used and expired ones too, the oldest first.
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

// DeleteToken makes a token useless. catalog.ErrNotFound.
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

// withoutHash keeps the hash out of what is shown.
func withoutHash(rec *argonv1.Token) *argonv1.Token {
	rec.SecretHash = nil
	return rec
}
