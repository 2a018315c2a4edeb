// Package errcode maps the reason codes of API errors to Connect status codes and back.
package errcode

import (
	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// table has the status code of every reason. The first reason with a given code is that code's default.
var table = []struct {
	reason argonv1.ErrorReason
	code   connect.Code
}{
	{argonv1.ErrorReason_ERROR_REASON_INVALID, connect.CodeInvalidArgument},
	{argonv1.ErrorReason_ERROR_REASON_NO_CERTIFICATE, connect.CodeUnauthenticated},
	{argonv1.ErrorReason_ERROR_REASON_INVALID_CREDENTIAL, connect.CodeUnauthenticated},
	{argonv1.ErrorReason_ERROR_REASON_NOT_ALLOWED, connect.CodePermissionDenied},
	{argonv1.ErrorReason_ERROR_REASON_NOT_FOUND, connect.CodeNotFound},
	{argonv1.ErrorReason_ERROR_REASON_EXISTS, connect.CodeAlreadyExists},
	{argonv1.ErrorReason_ERROR_REASON_INTERRUPTED, connect.CodeAborted},
	{argonv1.ErrorReason_ERROR_REASON_CONFLICT, connect.CodeAborted},
	{argonv1.ErrorReason_ERROR_REASON_UNSUITABLE, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_NO_CLUSTER, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_IN_USE, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_BUSY, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_BEING_REMOVED, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_RUNNING, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_NOT_RUNNING, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_SUSPENDED, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_SERVER_DOWN, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_WOULD_LOSE_DATA, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_PROTECTED, connect.CodeFailedPrecondition},
	{argonv1.ErrorReason_ERROR_REASON_TOO_MANY, connect.CodeResourceExhausted},
	{argonv1.ErrorReason_ERROR_REASON_NO_CAPACITY, connect.CodeResourceExhausted},
	{argonv1.ErrorReason_ERROR_REASON_CATALOG_FULL, connect.CodeResourceExhausted},
	{argonv1.ErrorReason_ERROR_REASON_QUOTA_EXCEEDED, connect.CodeResourceExhausted},
	{argonv1.ErrorReason_ERROR_REASON_RATE_LIMITED, connect.CodeResourceExhausted},
	{argonv1.ErrorReason_ERROR_REASON_LOGIN_FAILED, connect.CodeUnauthenticated},
	{argonv1.ErrorReason_ERROR_REASON_UNAVAILABLE, connect.CodeUnavailable},
	{argonv1.ErrorReason_ERROR_REASON_NO_QUORUM, connect.CodeUnavailable},
	{argonv1.ErrorReason_ERROR_REASON_TIMEOUT, connect.CodeDeadlineExceeded},
	{argonv1.ErrorReason_ERROR_REASON_CANCELED, connect.CodeCanceled},
	{argonv1.ErrorReason_ERROR_REASON_DAMAGED, connect.CodeDataLoss},
	{argonv1.ErrorReason_ERROR_REASON_INTERNAL, connect.CodeInternal},
}

// FromReason returns the status code of a reason, or CodeInternal if the reason is unknown.
func FromReason(reason argonv1.ErrorReason) connect.Code {
	for _, r := range table {
		if r.reason == reason {
			return r.code
		}
	}
	return connect.CodeInternal
}

// ToReason returns the default reason for an error that has only a status code.
func ToReason(code connect.Code) argonv1.ErrorReason {
	for _, r := range table {
		if r.code == code {
			return r.reason
		}
	}
	return argonv1.ErrorReason_ERROR_REASON_INTERNAL
}
