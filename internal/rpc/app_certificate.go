package rpc

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/credential"
)

// SignAppCertificate certifies a public key for a copy. The method's permission limits a
// confined server to the copies assigned to it.
func (s appService) SignAppCertificate(_ context.Context, req *connect.Request[argonv1.SignAppCertificateRequest]) (*connect.Response[argonv1.SignAppCertificateResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	id := req.Msg.GetMachineId()
	if p.View.State().Machines.Get(id).GetInstanceOf() == nil {
		return nil, failure(reasonNotFound, "sign certificate: %.40q is not a copy of a program", id)
	}
	signed, err := p.SignCertificate(id, req.Msg.GetPublicKey())
	if errors.Is(err, credential.ErrPublicKey) {
		return nil, invalid("sign certificate for copy %s: %w", id, err)
	}
	return answer(&argonv1.SignAppCertificateResponse{Certificate: signed.Certificate, CaCertificate: signed.CA}, err)
}
