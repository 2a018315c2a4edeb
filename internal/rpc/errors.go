package rpc

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/errcode"
	"github.com/argon-cluster/argon/internal/catalog/fieldlimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// maxErrorBytes limits an error's message. gRPC sends the message in trailers, which count toward no caller's limits.
const maxErrorBytes = 16 << 10

// asConnect converts the error of an API call to a Connect error. Every error that a call returns
// passes through this function. asConnect assigns a reason code to an error that lacks one, and
// reduces that error's message to one line.
func (a *API) asConnect(ctx context.Context, procedure string, err error) *connect.Error {
	var known *resource.Error
	if errors.As(err, &known) || errors.As(fromConnect(err), &known) {
		return toConnect(known)
	}
	reason := resource.Classify(ctx, err)
	if reason == resource.ReasonInternal {
		a.log.Error("RPC failed", "procedure", procedure, "err", err)
	}
	return toConnect(resource.Errorf(reason, "%s", strings.Join(strings.Fields(err.Error()), " ")).Suggest(resource.RemediesOf(err)...))
}

// toConnect encodes an operation's error. An error that came from Connect keeps its code.
func toConnect(err *resource.Error) *connect.Error {
	code := errcode.FromReason(err.Detail.GetReason())
	if err.Transport != nil {
		code = connect.CodeOf(err.Transport)
	}
	coded := connect.NewError(code, err.Err)
	if text := coded.Message(); len(text) > maxErrorBytes {
		coded = connect.NewError(code, errors.New(fieldlimit.TruncateTo(text, maxErrorBytes)))
	}
	if d, failed := connect.NewErrorDetail(err.Detail); failed == nil { // Encoding cannot fail.
		coded.AddDetail(d)
	}
	return coded
}

// webStatus maps a Connect code to an HTTP status.
func webStatus(c connect.Code) int {
	switch c {
	case connect.CodeUnauthenticated:
		return http.StatusUnauthorized
	case connect.CodePermissionDenied:
		return http.StatusForbidden
	case connect.CodeNotFound:
		return http.StatusNotFound
	case connect.CodeFailedPrecondition:
		return http.StatusConflict
	case connect.CodeUnavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}

// fromConnect converts a Connect error, as returned by a stream or by another server, to a
// resource.Error. It returns any other error, or nil, unchanged.
func fromConnect(err error) error {
	var coded *connect.Error
	if !errors.As(err, &coded) {
		return err
	}
	converted := &resource.Error{
		Detail: &argonv1.ErrorDetail{Reason: errcode.ToReason(coded.Code())}, // the protocol's own errors have no detail
		Err:    coded.Unwrap(), Transport: coded, Remote: connect.IsWireError(coded),
	}
	if converted.Err == nil {
		converted.Err = errors.New(coded.Message())
	}
	for _, d := range coded.Details() {
		value, _ := d.Value() // nil if the type is unknown
		if detail, ok := value.(*argonv1.ErrorDetail); ok {
			converted.Detail = detail
			break
		}
	}
	return converted
}
