package rpc

import (
	"context"
	"errors"

	connect "connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

func (h clusterHandler) SetConsoleCertificate(ctx context.Context, req *connect.Request[argonv1.SetConsoleCertificateRequest]) (*connect.Response[argonv1.SetConsoleCertificateResponse], error) {
	return nil, connect.NewError(connect.CodeUnimplemented, errors.ErrUnsupported)
}
