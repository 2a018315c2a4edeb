package pki

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
)

// This file: incarnations. A recovered cluster has a new authority, so that nobody
// of an earlier incarnation is let in anywhere. Its servers also show, behind their
// own certificate, the new authority's key as certified by each former authority: a
// server of an earlier incarnation that meets one of them learns by that, and by
// nothing less, that its time is over.

// ErrSuperseded: the cluster was recovered without this server.
var ErrSuperseded = errors.New("its cluster was recovered without this server")

const (
	successionHost = "succession"
)

// CertifySuccession has a former authority certify its successor.
func (a *CA) CertifySuccession(next *CA, clusterID string, incarnation uint32, now time.Time) (*x509.Certificate, error) {
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	template := caTemplate(serial, clusterID, now)
	template.URIs = []*url.URL{{Scheme: identityScheme, Host: successionHost, Path: "/" + clusterID + "/" + strconv.FormatUint(uint64(incarnation), 10)}}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, next.Key.Public(), a.Key)
	if err != nil {
		return nil, fmt.Errorf("certify the new authority: %w", err)
	}
	return x509.ParseCertificate(der)
}

// supersededBy returns which incarnation another server proves to be of; 0: none that
// follows the authority's. chain is what it has shown.
func supersededBy(chain []*x509.Certificate, ca *x509.Certificate) uint32 {
	for _, c := range chain[min(1, len(chain)):] {
		incarnation := successionOf(c)
		if incarnation == 0 || c.CheckSignatureFrom(ca) != nil {
			continue
		}
		// Whoever has seen a succession can show it: it counts if the one who
		// shows it has a certificate by the last authority that it leads to.
		if chain[0].CheckSignatureFrom(c) == nil {
			return incarnation
		}
		ca = c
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

// PEMBlocks are the contents of a text in PEM.
func PEMBlocks(text []byte) [][]byte {
	var all [][]byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		all = append(all, block.Bytes)
	}
	return all
}

// Signal is how a server learns from others that its time in the cluster is over.
type Signal struct {
	once sync.Once
	Done chan struct{}
}

// NewSignal returns a Signal that has not fired.
func NewSignal() *Signal { return &Signal{Done: make(chan struct{})} }

// Notify closes Done. Further calls have no effect.
func (v *Signal) Notify() { v.once.Do(func() { close(v.Done) }) }
