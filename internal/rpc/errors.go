package rpc

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file makes the API's errors. Each has a reason, and each reason has a code.

const (
	reasonInvalid       = argonv1.ErrorReason_ERROR_REASON_INVALID
	reasonNoCertificate = argonv1.ErrorReason_ERROR_REASON_NO_CERTIFICATE
	reasonNotAllowed    = argonv1.ErrorReason_ERROR_REASON_NOT_ALLOWED
	reasonNotFound      = argonv1.ErrorReason_ERROR_REASON_NOT_FOUND
	reasonExists        = argonv1.ErrorReason_ERROR_REASON_EXISTS
	reasonConflict      = argonv1.ErrorReason_ERROR_REASON_CONFLICT
	reasonInterrupted   = argonv1.ErrorReason_ERROR_REASON_INTERRUPTED
	reasonNoCluster     = argonv1.ErrorReason_ERROR_REASON_NO_CLUSTER
	reasonInUse         = argonv1.ErrorReason_ERROR_REASON_IN_USE
	reasonBusy          = argonv1.ErrorReason_ERROR_REASON_BUSY
	reasonBeingRemoved  = argonv1.ErrorReason_ERROR_REASON_BEING_REMOVED
	reasonRunning       = argonv1.ErrorReason_ERROR_REASON_RUNNING
	reasonNotRunning    = argonv1.ErrorReason_ERROR_REASON_NOT_RUNNING
	reasonSuspended     = argonv1.ErrorReason_ERROR_REASON_SUSPENDED
	reasonServerDown    = argonv1.ErrorReason_ERROR_REASON_SERVER_DOWN
	reasonWouldLoseData = argonv1.ErrorReason_ERROR_REASON_WOULD_LOSE_DATA
	reasonUnsuitable    = argonv1.ErrorReason_ERROR_REASON_UNSUITABLE
	reasonProtected     = argonv1.ErrorReason_ERROR_REASON_PROTECTED
	reasonNoRoom        = argonv1.ErrorReason_ERROR_REASON_NO_CAPACITY
	reasonTooMany       = argonv1.ErrorReason_ERROR_REASON_TOO_MANY
	reasonCatalogFull   = argonv1.ErrorReason_ERROR_REASON_CATALOG_FULL
	reasonNoQuorum      = argonv1.ErrorReason_ERROR_REASON_NO_QUORUM
	reasonUnavailable   = argonv1.ErrorReason_ERROR_REASON_UNAVAILABLE
	reasonTooSlow       = argonv1.ErrorReason_ERROR_REASON_TIMEOUT
	reasonCanceled      = argonv1.ErrorReason_ERROR_REASON_CANCELED
	reasonDamaged       = argonv1.ErrorReason_ERROR_REASON_DAMAGED
	reasonInternal      = argonv1.ErrorReason_ERROR_REASON_INTERNAL
)

// reasons are all there are, with their codes. An error that has a code only, as
// those that the protocol itself makes, has the first reason of that code.
var reasons = []struct {
	reason argonv1.ErrorReason
	code   connect.Code
}{
	{reasonInvalid, connect.CodeInvalidArgument},
	{reasonNoCertificate, connect.CodeUnauthenticated},
	{reasonNotAllowed, connect.CodePermissionDenied},
	{reasonNotFound, connect.CodeNotFound},
	{reasonExists, connect.CodeAlreadyExists},
	{reasonInterrupted, connect.CodeAborted},
	{reasonConflict, connect.CodeAborted},
	{reasonUnsuitable, connect.CodeFailedPrecondition},
	{reasonNoCluster, connect.CodeFailedPrecondition},
	{reasonInUse, connect.CodeFailedPrecondition},
	{reasonBusy, connect.CodeFailedPrecondition},
	{reasonBeingRemoved, connect.CodeFailedPrecondition},
	{reasonRunning, connect.CodeFailedPrecondition},
	{reasonNotRunning, connect.CodeFailedPrecondition},
	{reasonSuspended, connect.CodeFailedPrecondition},
	{reasonServerDown, connect.CodeFailedPrecondition},
	{reasonWouldLoseData, connect.CodeFailedPrecondition},
	{reasonProtected, connect.CodeFailedPrecondition},
	{reasonTooMany, connect.CodeResourceExhausted},
	{reasonNoRoom, connect.CodeResourceExhausted},
	{reasonCatalogFull, connect.CodeResourceExhausted},
	{reasonUnavailable, connect.CodeUnavailable},
	{reasonNoQuorum, connect.CodeUnavailable},
	{reasonTooSlow, connect.CodeDeadlineExceeded},
	{reasonCanceled, connect.CodeCanceled},
	{reasonDamaged, connect.CodeDataLoss},
	{reasonInternal, connect.CodeInternal},
}

func codeOf(reason argonv1.ErrorReason) connect.Code {
	for _, r := range reasons {
		if r.reason == reason {
			return r.code
		}
	}
	return connect.CodeInternal
}

func reasonOf(code connect.Code) argonv1.ErrorReason {
	for _, r := range reasons {
		if r.code == code {
			return r.reason
		}
	}
	return reasonInternal
}

// sentinels are the reasons of errors that mean the same wherever they come from.
var sentinels = []struct {
	err    error
	reason argonv1.ErrorReason
}{
	{context.Canceled, reasonCanceled},
	{context.DeadlineExceeded, reasonTooSlow},
	{catalog.ErrNotFound, reasonNotFound},
	{catalog.ErrExists, reasonExists},
	{catalog.ErrConflict, reasonConflict},
	{catalog.ErrFull, reasonCatalogFull},
	{catalog.ErrCursor, reasonInvalid},
	{logfile.ErrCursor, reasonInvalid},
	{image.ErrNotImage, reasonInvalid},
	{fetch.ErrNotAllowed, reasonInvalid},
	{image.ErrChecksum, reasonInvalid},
	{image.ErrNoSpace, reasonNoRoom},
	{bootdisk.ErrNoKernel, reasonUnsuitable},
	{fs.ErrNotExist, reasonNotFound},
	{hypervisor.ErrNoAgent, reasonUnsuitable},
	{hypervisor.ErrUnsupported, reasonUnsuitable},
}

// resource is what an error is about. In a message it reads "machine web".
type resource struct{ kind, name string }

func (r resource) String() string { return r.kind + " " + r.name }

// failure makes an error with the message that fmt.Errorf makes. It is about the
// first resource among the arguments, if there is one.
func failure(reason argonv1.ErrorReason, format string, args ...any) *connect.Error {
	detail := &argonv1.ErrorDetail{Reason: reason}
	for _, arg := range args {
		if r, ok := arg.(resource); ok {
			detail.Kind, detail.Name = r.kind, r.name
			break
		}
	}
	return detailed(detail, fmt.Errorf(format, args...))
}

// detailed gives an error its detail, and the code that goes with it.
func detailed(detail *argonv1.ErrorDetail, err error) *connect.Error {
	coded := connect.NewError(codeOf(detail.GetReason()), err)
	addDetail(coded, detail)
	return coded
}

func addDetail(err *connect.Error, detail *argonv1.ErrorDetail) {
	if d, failed := connect.NewErrorDetail(detail); failed == nil { // it always can be encoded
		err.AddDetail(d)
	}
}

// restated is an error with another message.
func restated(err *connect.Error, message string) *connect.Error {
	coded := connect.NewError(err.Code(), errors.New(message))
	for _, d := range err.Details() {
		coded.AddDetail(d)
	}
	return coded
}

func invalid(format string, args ...any) error { return failure(reasonInvalid, format, args...) }

func notFound(kind, name string) error {
	return detailed(&argonv1.ErrorDetail{Reason: reasonNotFound, Kind: kind, Name: name},
		fmt.Errorf("%s %q does not exist: see `argon %s ls`", kind, name, kind))
}

func exists(kind, name string) error {
	return detailed(&argonv1.ErrorDetail{Reason: reasonExists, Kind: kind, Name: name},
		fmt.Errorf("%s %q exists already: choose another name", kind, name))
}

// asConnect gives an error its reason, if it has none, and makes one line of it. All
// errors of calls pass here.
func (a *API) asConnect(ctx context.Context, procedure string, err error) error {
	var coded *connect.Error
	if errors.As(err, &coded) {
		if len(coded.Details()) == 0 { // one of the protocol's own, or of an older server
			addDetail(coded, &argonv1.ErrorDetail{Reason: reasonOf(coded.Code())})
		}
		return coded
	}
	reason := reasonInternal
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			reason = s.reason
			break
		}
	}
	switch {
	case ctx.Err() != nil:
		reason = reasonCanceled
	case catalog.Unavailable(err):
		reason = reasonNoQuorum
	}
	if reason == reasonInternal {
		a.log.Error("a call failed", "procedure", procedure, "err", err)
	}
	return failure(reason, "%s", strings.Join(strings.Fields(err.Error()), " "))
}
