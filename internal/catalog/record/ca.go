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

// CAID is the short name of an authority, by its certificate in PEM.
func CAID(pem string) string {
	sum := sha256.Sum256([]byte(pem))
	return hex.EncodeToString(sum[:8])
}

// CAs are the certificates, in PEM, of those that are trusted, the present one first.
func CAs(c *argonv1.Cluster) []string {
	all := []string{c.GetCaCertificatePem()}
	if other := c.GetCaRotation().GetOtherCaCertificatePem(); other != "" {
		all = append(all, other)
	}
	return all
}

// CAIDs are their short names.
func CAIDs(c *argonv1.Cluster) []string {
	all := CAs(c)
	for i, pem := range all {
		all[i] = CAID(pem)
	}
	return all
}

// TrustsCAs reports whether a server trusts those that it should, and no others.
func TrustsCAs(s *argonv1.Server, c *argonv1.Cluster) bool {
	has, want := slices.Sorted(slices.Values(s.GetTrustedCas())), slices.Sorted(slices.Values(CAIDs(c)))
	return slices.Equal(has, want)
}

// CAWaits is what keeps the change of the authority from its next step, in lines:
// first servers, which must trust the next one before anybody has a certificate of it, then
// clients, which must have one before servers show theirs, then servers again. None: the step
// can be taken, or nothing is changed.
func CAWaits(c *argonv1.Cluster, servers []*argonv1.Server, clients []*argonv1.ClientCertificate, now time.Time) []string {
	change := c.GetCaRotation()
	if change == nil {
		return nil
	}
	var waits []string
	for _, s := range servers {
		switch {
		case !TrustsCAs(s, c):
			waits = append(waits, fmt.Sprintf("server %s does not trust both authorities yet: it does soon while it runs; remove it if it is gone for good", s.GetMeta().GetName()))
		case change.GetReplaced() && s.GetIssuingCa() != CAID(c.GetCaCertificatePem()):
			waits = append(waits, fmt.Sprintf("server %s has no certificate of the new authority yet: it gets one while it runs; remove it if it is gone for good", s.GetMeta().GetName()))
		}
	}
	if len(waits) > 0 || change.GetReplaced() {
		return waits
	}
	for _, name := range clientsWithout(clients, CAID(change.GetOtherCaCertificatePem()), now) {
		waits = append(waits, fmt.Sprintf("client %s has no certificate of the next authority: `argon client renew` there gets one, `argon client rm %s` gives it up", name, name))
	}
	return waits
}

// clientsWithout are those who have a certificate, and none of this authority.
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

// CABundle is all that are trusted in one text, as files of certificates have it.
func CABundle(c *argonv1.Cluster) string { return strings.Join(CAs(c), "") }
