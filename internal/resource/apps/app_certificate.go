package apps

import (
	"context"
	"errors"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
	"github.com/argon-cluster/argon/internal/resource"
)

// SignAppCertificate signs a certificate for an app instance's public key. A confined server may
// call it only for instances that are assigned to that server. The RPC's declared permission
// enforces this.
func (s Service) SignAppCertificate(
	_ context.Context, req *peerv1.SignAppCertificateRequest,
) (*peerv1.SignAppCertificateResponse, error) {
	id := req.GetMachineId()
	if s.Env.View.State().Machines.Get(id).GetInstanceOf() == nil {
		return nil, resource.Errorf(resource.ReasonNotFound, "sign certificate: %.40q is not an app instance", id)
	}
	signed, err := s.Env.SignCertificate(id, req.GetPublicKey())
	if errors.Is(err, credential.ErrPublicKey) {
		return nil, resource.Invalidf("sign certificate for instance %s: %w", id, err)
	}
	if err != nil {
		return nil, err
	}
	return &peerv1.SignAppCertificateResponse{Certificate: signed.Certificate, CaCertificate: signed.CA}, nil
}
