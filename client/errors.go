package client

import (
	"errors"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// DetailOf returns the machine-readable detail of an error from a server: the reason code and the
// object concerned. It returns nil for other errors, such as an [UnreachableError]. Calling
// GetReason on a nil detail is safe, and returns ERROR_REASON_UNSPECIFIED.
//
//	client.DetailOf(err).GetReason() == argonv1.ErrorReason_ERROR_REASON_NOT_FOUND
func DetailOf(err error) *argonv1.ErrorDetail {
	var coded *connect.Error
	if !errors.As(err, &coded) {
		return nil
	}
	for _, d := range coded.Details() {
		if m, err := d.Value(); err == nil {
			if detail, ok := m.(*argonv1.ErrorDetail); ok {
				return detail
			}
		}
	}
	return nil
}
