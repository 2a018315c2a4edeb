package recovery

import (
	"context"
	"crypto"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cluster/admission"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/cluster/pki"
)

// This file: a server of an earlier incarnation becomes part of the present one and
// stays who it is, with its replicas.

// Rejoin makes the server of a directory, which does not run, part of the present
// incarnation of its cluster. The member at the address is believed only if it
// shows the authority that the token pins. It returns where what was there before
// is kept. If it fails before it was admitted, nothing has changed.
func Rejoin(ctx context.Context, dir, address, tokenText, version string, now time.Time) (server *argonv1.Server, kept string, err error) {
	d := identity.Dir(dir)
	if err := d.ResumeStaged(); err != nil {
		return nil, "", err
	}
	id, creds, err := d.Load()
	if err != nil {
		return nil, "", err
	}
	if id == nil {
		return nil, "", fmt.Errorf("directory %s is not that of a server of a cluster: start it and use `argon join`", d)
	}
	tok, err := admission.ParseToken(tokenText)
	if err != nil {
		return nil, "", err
	}
	if pki.FingerprintOf(creds.Bundle().CA()) == tok.Fingerprint {
		return nil, "", fmt.Errorf("server %s is of that incarnation of cluster %s already: start it", id.ServerName, id.ClusterName)
	}
	res, key, err := askAgain(ctx, id, creds, address, tok, version)
	if err != nil {
		return nil, "", err
	}
	staged := identity.Dir(d.RecoveryDir())
	defer func() { err = errors.Join(err, os.RemoveAll(string(staged))) }()
	if err := stageAnswer(staged, res, key, tok); err != nil {
		return nil, "", err
	}
	kept, err = d.CommitStaged(staged, now)
	return res.GetServer(), kept, err
}

// askAgain asks for admission with the key that the server has.
func askAgain(ctx context.Context, id *identity.Server, creds *pki.Credentials, address string, tok admission.Token, version string) (*argonv1.AdmitResponse, crypto.Signer, error) {
	own := &creds.Bundle().Certificate
	key, request, err := pki.RequestForCertificate(own)
	if err != nil {
		return nil, nil, err
	}
	s := &argonv1.Server{Meta: &argonv1.Meta{Id: id.ServerID, Name: id.ServerName}, Version: version, Roles: record.AllRoles()}
	record.SetRole(s, record.RoleVote, !pki.IsConfined(own.Leaf))
	identity.SetAddress(s, id.Address, id.Ports)
	res, err := admission.Request(ctx, address, tok, &argonv1.AdmitRequest{
		Token: tok.String(), CertificateRequest: request, Server: s,
		FormerCertificatePem: string(pki.EncodeCertificate(own.Leaf)),
	})
	if err != nil {
		return nil, nil, err
	}
	if res.GetCluster().GetId() != id.ClusterID || res.GetServer().GetMeta().GetId() != id.ServerID {
		return nil, nil, fmt.Errorf("%s admitted this server as another one: remove that with `argon server rm %s`, and bring the server at %s up to date", address, res.GetServer().GetMeta().GetName(), address)
	}
	return res, key, nil
}

// stageAnswer makes the identity that the answer gives.
func stageAnswer(staged identity.Dir, res *argonv1.AdmitResponse, key crypto.Signer, tok admission.Token) error {
	if err := os.RemoveAll(string(staged)); err != nil {
		return fmt.Errorf("clear the directory of an earlier recovery: %w", err)
	}
	if err := os.Mkdir(string(staged), 0o700); err != nil {
		return fmt.Errorf("make the directory %s: %w", filepath.Base(string(staged)), err)
	}
	if _, err := admission.SaveResponse(staged, res, key, tok); err != nil {
		return err
	}
	if err := staged.SaveSuccessions(res.GetCluster()); err != nil {
		return err
	}
	id := identity.NewServer(res.GetCluster(), res.GetServer())
	id.Endpoints = res.GetEtcdEndpoints()
	return staged.SaveIdentity(id)
}
