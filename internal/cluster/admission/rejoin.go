package admission

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// previousRecord returns the catalog record of a server that rejoins after a disaster recovery.
// Such a server presents a certificate from the CA that was in use before the recovery. The result
// is nil if the request has no such certificate. If the catalog has no record of the server, the
// result is a new record that has only an ID and no revision.
func previousRecord(req *argonv1.AdmitRequest, tok *argonv1.Token, c *argonv1.Cluster, servers []*argonv1.Server) (*argonv1.Server, error) {
	if req.GetFormerCertificatePem() == "" {
		return nil, nil
	}
	cert, err := pki.ParseCertificate([]byte(req.GetFormerCertificatePem()))
	if err != nil {
		return nil, fmt.Errorf("parse the server's certificate from before the restore: %w", err)
	}
	who, verified, err := formerIdentity(cert, c)
	if err != nil {
		return nil, err
	}
	// The catalog does not know a CA that a rotation or another restore created after it was saved. Nor can it distinguish a
	// server that joined later from one that was removed. A false claim adds no rights to a token for the vote role.
	proven := verified && slices.ContainsFunc(servers, func(s *argonv1.Server) bool { return s.GetMeta().GetId() == who.ID })
	if !proven && len(tok.GetRoles()) > 0 && !slices.Contains(tok.GetRoles(), record.RoleVote) {
		return nil, fmt.Errorf("%w: the catalog does not know the server or its CA, so the token must allow the vote role", ErrToken)
	}
	csr, err := x509.ParseCertificateRequest(req.GetCertificateRequest())
	if err != nil || !pki.SamePublicKey(csr.PublicKey, cert.PublicKey) {
		return nil, errors.New("the server's certificate from before the restore does not match the key of the rejoin request")
	}
	for _, s := range servers {
		if s.GetMeta().GetId() != who.ID {
			continue
		}
		if verified && s.GetCertificateSerial() != who.Serial || !verified && !record.AwaitsRejoin(s, c) {
			return nil, &RecordError{
				Server: s.GetMeta().GetName(),
				Err: fmt.Errorf("server %s has already rejoined with another certificate, and must be removed before it joins again",
					s.GetMeta().GetName()),
			}
		}
		return s, nil
	}
	return &argonv1.Server{Meta: &argonv1.Meta{Id: who.ID}}, nil
}

// ErrNotFormerMember means that a server cannot rejoin, and must join as a new server.
var ErrNotFormerMember = errors.New("the server was not a member before the recovery or restore")

// formerIdentity returns the server that a certificate names. verified is false if the certificate merely claims to be
// from a CA of this cluster.
func formerIdentity(cert *x509.Certificate, c *argonv1.Cluster) (_ pki.Identity, verified bool, _ error) {
	sameCluster := false
	for _, text := range c.GetFormerCaCertificatesPem() {
		ca, err := pki.ParseCertificate([]byte(text))
		if err != nil {
			return pki.Identity{}, false, fmt.Errorf("parse the CA certificate from before the restore: %w", err)
		}
		if who, err := pki.VerifyServer(cert, ca); err == nil {
			return who, true, nil
		}
		sameCluster = sameCluster || cert.Issuer.CommonName == ca.Subject.CommonName
	}
	who, _ := pki.IdentityOf(cert) // An invalid identity has no kind.
	if _, err := ulid.ParseStrict(who.ID); err == nil && sameCluster && who.Kind == pki.KindServer {
		return who, false, nil
	}
	return pki.Identity{}, false, fmt.Errorf("%w of cluster %s: check the address, or empty its directory and join it as a new server",
		ErrNotFormerMember, c.GetName())
}

// rejoinedRecord returns the catalog record for a server that rejoins the cluster. The record keeps
// the server's previous identity but has its current address.
func rejoinedRecord(former, now *argonv1.Server) *argonv1.Server {
	if former.GetMeta().GetRevision() == 0 {
		now.Meta.Id = former.GetMeta().GetId()
		return now
	}
	s := proto.CloneOf(former)
	identity.SetAddress(s, now.GetAddress(), identity.EndpointOf(now).Ports)
	s.Version, s.VoterRole, s.MemberId = now.GetVersion(), argonv1.VoterRole_VOTER_ROLE_CLIENT, 0
	return s
}
