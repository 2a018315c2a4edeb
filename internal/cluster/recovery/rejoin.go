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

// This file lets a server rejoin its cluster after a disaster recovery that did not include the
// server. The recovered cluster has a new CA. The server keeps its ID and its replicas.

// Rejoin adds a stopped server back to its cluster, after a disaster recovery that did not include
// the server. dir is the server's data directory. Rejoin trusts the peer at address only if that
// peer presents the CA pinned by the token. The result "kept" is the directory to which the
// server's previous identity files were moved. If Rejoin fails before the server is admitted,
// nothing is changed.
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
		return nil, "", fmt.Errorf("directory %s does not belong to a cluster server: start the server and use `argon join`", d)
	}
	tok, err := admission.ParseToken(tokenText)
	if err != nil {
		return nil, "", err
	}
	if pki.FingerprintOf(creds.Bundle().CA()) == tok.Fingerprint {
		return nil, "", fmt.Errorf("server %s already belongs to the recovered cluster %s and does not need to rejoin: start it",
			id.ServerName, id.ClusterName)
	}
	res, key, err := requestReadmission(ctx, id, creds, address, tok, version)
	if err != nil {
		return nil, "", err
	}
	staged := identity.Dir(d.RecoveryDir())
	defer func() { err = errors.Join(err, os.RemoveAll(string(staged))) }()
	if err := stageIdentity(staged, res, key, tok); err != nil {
		return nil, "", err
	}
	kept, err = d.CommitStaged(staged, now)
	return res.GetServer(), kept, err
}

// requestReadmission requests admission with the server's existing key.
func requestReadmission(
	ctx context.Context, id *identity.Server, creds *pki.Credentials, address string, tok admission.Token, version string,
) (*argonv1.AdmitResponse, crypto.Signer, error) {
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
		return nil, nil, fmt.Errorf("%s admitted this server under a different identity: "+
			"remove it with `argon server rm %s`, and upgrade the server at %s",
			address, res.GetServer().GetMeta().GetName(), address)
	}
	return res, key, nil
}

// stageIdentity writes the identity from an admission response to the staging directory.
func stageIdentity(staged identity.Dir, res *argonv1.AdmitResponse, key crypto.Signer, tok admission.Token) error {
	if err := os.RemoveAll(string(staged)); err != nil {
		return fmt.Errorf("remove earlier recovery directory: %w", err)
	}
	if err := os.Mkdir(string(staged), 0o700); err != nil {
		return fmt.Errorf("create directory %s: %w", filepath.Base(string(staged)), err)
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
