package record

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// CAID returns the short ID of a CA, given its PEM certificate.
func CAID(pem string) string {
	sum := sha256.Sum256([]byte(pem))
	return hex.EncodeToString(sum[:8])
}

// CAs returns the PEM certificates of the trusted CAs, the current one first.
func CAs(c *argonv1.Cluster) []string {
	all := []string{c.GetCaCertificatePem()}
	if other := c.GetCaRotation().GetOtherCaCertificatePem(); other != "" {
		all = append(all, other)
	}
	return all
}

// CAIDs returns the IDs of the trusted CAs.
func CAIDs(c *argonv1.Cluster) []string {
	all := CAs(c)
	for i, pem := range all {
		all[i] = CAID(pem)
	}
	return all
}

// TrustsCAs reports whether a server trusts exactly the cluster's CAs.
func TrustsCAs(s *argonv1.Server, c *argonv1.Cluster) bool {
	has, want := slices.Sorted(slices.Values(s.GetTrustedCas())), slices.Sorted(slices.Values(CAIDs(c)))
	return slices.Equal(has, want)
}

// CARotationBlockers returns one line for each obstacle to the next step of a CA rotation. The
// result is empty if the step can proceed or no rotation is in progress.
//
// A rotation has three requirements, in order. All servers must trust the new CA before it issues
// any certificate. All clients must have a certificate from the new CA before servers switch to
// certificates from that CA. Finally, all servers must have a certificate from the new CA.
func CARotationBlockers(
	c *argonv1.Cluster, servers []*argonv1.Server, clients []*argonv1.ClientCertificate, now time.Time,
) []*argonv1.Hint {
	change := c.GetCaRotation()
	if change == nil {
		return nil
	}
	var waits []*argonv1.Hint
	for _, s := range servers {
		switch {
		case !TrustsCAs(s, c):
			waits = append(waits, &argonv1.Hint{
				Text: fmt.Sprintf("server %s does not trust both CAs yet: it updates automatically while running; "+
					"remove it if it is permanently gone",
					s.GetMeta().GetName()),
			})
		case change.GetReplaced() && s.GetIssuingCa() != CAID(c.GetCaCertificatePem()):
			waits = append(waits, &argonv1.Hint{
				Text: fmt.Sprintf("server %s has no certificate from the new CA yet: "+
					"it renews automatically while running; remove it if it is permanently gone",
					s.GetMeta().GetName()),
			})
		}
	}
	if len(waits) > 0 || change.GetReplaced() {
		return waits
	}
	for _, name := range clientsWithout(clients, CAID(change.GetOtherCaCertificatePem()), now) {
		waits = append(waits, &argonv1.Hint{Text: fmt.Sprintf("client %s has no certificate from the new CA",
			name), Remedies: []*argonv1.Remedy{
			{Action: argonv1.RemedyAction_REMEDY_ACTION_RENEW, Kind: "client", Name: name},
			{Action: argonv1.RemedyAction_REMEDY_ACTION_REMOVE, Kind: "client", Name: name},
		}})
	}
	return waits
}

// clientsWithout returns the clients that have a valid certificate, but no certificate issued by
// the given CA.
func clientsWithout(clients []*argonv1.ClientCertificate, ca string, now time.Time) []string {
	has := map[string]bool{}
	for _, c := range clients {
		if c.GetRevoked() == nil && c.GetExpires().AsTime().After(now) {
			has[c.GetClient()] = has[c.GetClient()] || c.GetAuthority() == ca
		}
	}
	var without []string
	for name, good := range has {
		if !good {
			without = append(without, name)
		}
	}
	slices.Sort(without)
	return without
}

// CABundle returns the trusted CA certificates as one PEM bundle.
func CABundle(c *argonv1.Cluster) string { return strings.Join(CAs(c), "") }

// AwaitsRejoin reports whether a server's record still describes a certificate from before a disaster recovery.
func AwaitsRejoin(s *argonv1.Server, c *argonv1.Cluster) bool {
	return slices.ContainsFunc(c.GetFormerCaCertificatesPem(), func(ca string) bool { return CAID(ca) == s.GetIssuingCa() })
}
