package pki

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// This file implements succession certificates. Each disaster recovery creates a new CA and starts
// a new incarnation of the cluster, which accepts no earlier certificates. A succession certificate
// is signed by the former CA and certifies the key of the new CA. Servers append these certificates
// to their own certificate chain. A server from an earlier incarnation believes that its cluster
// has been replaced only after it has seen this proof.

// ErrSuperseded is returned when the cluster was recovered without this server.
var ErrSuperseded = errors.New("the cluster was recovered without this server")

const successionHost = "succession"

// CertifySuccession signs a certificate that names the CA "next" as the successor of this CA.
func (a *CA) CertifySuccession(next *CA, clusterID string, incarnation uint32, now time.Time) (*x509.Certificate, error) {
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := caTemplate(serial, clusterID, now)
	template.URIs = []*url.URL{
		{
			Scheme: identityScheme, Host: successionHost,
			Path: "/" + clusterID + "/" + strconv.FormatUint(uint64(incarnation), 10),
		},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, next.Key.Public(), a.Key)
	if err != nil {
		return nil, fmt.Errorf("sign the new CA with the previous CA: %w", err)
	}
	return x509.ParseCertificate(der)
}

// supersededBy checks whether a peer's certificate chain proves that ca was replaced in a recovery
// of the cluster. If so, it returns the recovered cluster's incarnation number, which increases
// with each recovery. Otherwise it returns 0.
func supersededBy(chain []*x509.Certificate, ca *x509.Certificate) uint32 {
	// A CA has two successors if the cluster was recovered during a CA rotation.
	known := []*x509.Certificate{ca}
	for _, c := range chain[min(1, len(chain)):] {
		incarnation := successionOf(c)
		isIssuer := func(ca *x509.Certificate) bool { return c.CheckSignatureFrom(ca) == nil }
		if incarnation == 0 || slices.ContainsFunc(known, c.Equal) || !slices.ContainsFunc(known, isIssuer) {
			continue
		}
		// Anyone who has seen a succession certificate can replay it. Accept it as proof only if
		// the peer's own certificate was issued by the newest CA in the chain of successors.
		if chain[0].CheckSignatureFrom(c) == nil {
			return incarnation
		}
		known = append(known, c)
	}
	return 0
}

func successionOf(c *x509.Certificate) uint32 {
	for _, u := range c.URIs {
		if u.Scheme != identityScheme || u.Host != successionHost {
			continue
		}
		_, number, _ := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
		if n, err := strconv.ParseUint(number, 10, 32); err == nil {
			return uint32(n)
		}
	}
	return 0
}

// PEMBlocks returns the contents of all PEM blocks in text.
func PEMBlocks(text []byte) [][]byte {
	var all [][]byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		all = append(all, block.Bytes)
	}
	return all
}

// Signal is a one-time notification that this server is no longer part of the cluster.
type Signal struct {
	once sync.Once
	Done chan struct{}
}

// NewSignal returns a Signal that has not fired.
func NewSignal() *Signal { return &Signal{Done: make(chan struct{})} }

// Notify closes Done. Further calls have no effect.
func (v *Signal) Notify() { v.once.Do(func() { close(v.Done) }) }
