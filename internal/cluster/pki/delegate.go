package pki

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
)

// KeyPair is a certificate chain and its PKCS #8 key, in DER form.
type KeyPair struct {
	Chain [][]byte `json:"chain"`
	Key   []byte   `json:"key"`
}

// NewKeyPair encodes a certificate.
func NewKeyPair(c *tls.Certificate) (KeyPair, error) {
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	return KeyPair{Chain: c.Certificate, Key: key}, err
}

// Parse is the inverse of NewKeyPair.
func (p KeyPair) Parse() (*tls.Certificate, error) {
	if len(p.Chain) == 0 {
		return nil, errors.New("the certificate chain is empty")
	}
	leaf, err := x509.ParseCertificate(p.Chain[0])
	if err != nil {
		return nil, fmt.Errorf("parse certificate: %w", err)
	}
	key, err := x509.ParsePKCS8PrivateKey(p.Key)
	if err != nil {
		return nil, fmt.Errorf("parse key: %w", err)
	}
	return &tls.Certificate{Certificate: p.Chain, PrivateKey: key, Leaf: leaf}, nil
}

// Delegate returns a new key with which a helper process proves that it acts for this server. Its certificate is signed
// with the server's key, as in RFC 3820. A server is not a CA, so only VerifyDelegate accepts that certificate.
func (p *Bundle) Delegate() (KeyPair, error) {
	key, err := newKey()
	if err != nil {
		return KeyPair{}, err
	}
	server := p.Certificate.Leaf
	template := &x509.Certificate{Subject: pkix.Name{CommonName: "Argon proxy"}, NotBefore: server.NotBefore, NotAfter: server.NotAfter}
	leaf, err := x509.CreateCertificate(rand.Reader, template, server, key.Public(), p.Certificate.PrivateKey)
	if err != nil {
		return KeyPair{}, fmt.Errorf("sign delegated certificate: %w", err)
	}
	return NewKeyPair(&tls.Certificate{Certificate: [][]byte{leaf, server.Raw}, PrivateKey: key})
}

// VerifyDelegate checks a chain from Bundle.Delegate, and returns the identity and the certificate of the server.
func VerifyDelegate(chain, trusted []*x509.Certificate) (Identity, *x509.Certificate, error) {
	if len(chain) != 2 {
		return Identity{}, nil, errors.New("not a delegated certificate")
	}
	leaf, server := chain[0], chain[1]
	who, err := VerifyServer(server, trusted...)
	if err != nil {
		return Identity{}, nil, err
	}
	if err := server.CheckSignature(leaf.SignatureAlgorithm, leaf.RawTBSCertificate, leaf.Signature); err != nil {
		return Identity{}, nil, fmt.Errorf("verify delegated certificate: %w", err)
	}
	if leaf.NotAfter.Before(server.NotAfter) { // A server keeps its key when it renews its certificate.
		return Identity{}, nil, errors.New("the delegated certificate belongs to an earlier certificate of the server")
	}
	return who, server, nil
}
