package resource

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/pki"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/bootdisk"
	"github.com/argon-cluster/argon/internal/image/fetch"
)

// This file defines the API's errors. Each error has a reason, and each reason maps to a status
// code.

// The reason codes of errors. See error.proto for their meanings.
const (
	ReasonInvalid       = argonv1.ErrorReason_ERROR_REASON_INVALID
	ReasonNoCertificate = argonv1.ErrorReason_ERROR_REASON_NO_CERTIFICATE
	ReasonBadCredential = argonv1.ErrorReason_ERROR_REASON_INVALID_CREDENTIAL
	ReasonNotAllowed    = argonv1.ErrorReason_ERROR_REASON_NOT_ALLOWED
	ReasonNotFound      = argonv1.ErrorReason_ERROR_REASON_NOT_FOUND
	ReasonExists        = argonv1.ErrorReason_ERROR_REASON_EXISTS
	ReasonConflict      = argonv1.ErrorReason_ERROR_REASON_CONFLICT
	ReasonInterrupted   = argonv1.ErrorReason_ERROR_REASON_INTERRUPTED
	ReasonNoCluster     = argonv1.ErrorReason_ERROR_REASON_NO_CLUSTER
	ReasonInUse         = argonv1.ErrorReason_ERROR_REASON_IN_USE
	ReasonBusy          = argonv1.ErrorReason_ERROR_REASON_BUSY
	ReasonBeingRemoved  = argonv1.ErrorReason_ERROR_REASON_BEING_REMOVED
	ReasonRunning       = argonv1.ErrorReason_ERROR_REASON_RUNNING
	ReasonNotRunning    = argonv1.ErrorReason_ERROR_REASON_NOT_RUNNING
	ReasonSuspended     = argonv1.ErrorReason_ERROR_REASON_SUSPENDED
	ReasonServerDown    = argonv1.ErrorReason_ERROR_REASON_SERVER_DOWN
	ReasonWouldLoseData = argonv1.ErrorReason_ERROR_REASON_WOULD_LOSE_DATA
	ReasonUnsuitable    = argonv1.ErrorReason_ERROR_REASON_UNSUITABLE
	ReasonProtected     = argonv1.ErrorReason_ERROR_REASON_PROTECTED
	ReasonNoCapacity    = argonv1.ErrorReason_ERROR_REASON_NO_CAPACITY
	ReasonTooMany       = argonv1.ErrorReason_ERROR_REASON_TOO_MANY
	ReasonCatalogFull   = argonv1.ErrorReason_ERROR_REASON_CATALOG_FULL
	ReasonQuotaExceeded = argonv1.ErrorReason_ERROR_REASON_QUOTA_EXCEEDED
	ReasonRateLimited   = argonv1.ErrorReason_ERROR_REASON_RATE_LIMITED
	ReasonLoginFailed   = argonv1.ErrorReason_ERROR_REASON_LOGIN_FAILED
	ReasonNoQuorum      = argonv1.ErrorReason_ERROR_REASON_NO_QUORUM
	ReasonUnavailable   = argonv1.ErrorReason_ERROR_REASON_UNAVAILABLE
	ReasonTimeout       = argonv1.ErrorReason_ERROR_REASON_TIMEOUT
	ReasonCanceled      = argonv1.ErrorReason_ERROR_REASON_CANCELED
	ReasonDamaged       = argonv1.ErrorReason_ERROR_REASON_DAMAGED
	ReasonInternal      = argonv1.ErrorReason_ERROR_REASON_INTERNAL
)

// sentinels maps sentinel errors to API reason codes. Each mapping applies regardless of where the
// error arose.
var sentinels = []struct {
	err    error
	reason argonv1.ErrorReason
}{
	{context.Canceled, ReasonCanceled},
	{context.DeadlineExceeded, ReasonTimeout},
	{catalog.ErrNotFound, ReasonNotFound},
	{catalog.ErrExists, ReasonExists},
	{catalog.ErrConflict, ReasonConflict},
	{catalog.ErrFull, ReasonCatalogFull},
	{catalog.ErrCursor, ReasonInvalid},
	{logfile.ErrCursor, ReasonInvalid},
	{pki.ErrRequest, ReasonInvalid},
	{image.ErrNotImage, ReasonInvalid},
	{fetch.ErrNotAllowed, ReasonInvalid},
	{image.ErrChecksum, ReasonInvalid},
	{image.ErrNoSpace, ReasonNoCapacity},
	{bootdisk.ErrNoKernel, ReasonUnsuitable},
	{fs.ErrNotExist, ReasonNotFound},
	{container.ErrEnded, ReasonNotRunning},
	{hypervisor.ErrNoAgent, ReasonUnsuitable},
	{hypervisor.ErrUnsupported, ReasonUnsuitable},
}

// Object identifies the object that an error is about. It is formatted like "machine web".
type Object struct{ Kind, Name string }

func (r Object) String() string { return r.Kind + " " + r.Name }

// Errorf returns an error with a message formatted by fmt.Errorf. If an argument is an Object, the
// first such argument becomes the object that the error is about. If an argument is an error, its
// suggested actions (remedies) are copied to the new error.
func Errorf(reason argonv1.ErrorReason, format string, args ...any) *Error {
	detail := &argonv1.ErrorDetail{Reason: reason}
	for _, arg := range args {
		if r, ok := arg.(Object); ok {
			detail.Kind, detail.Name = r.Kind, r.Name
			break
		}
	}
	for _, arg := range args {
		if cause, ok := arg.(error); ok {
			detail.Remedies = append(detail.Remedies, RemediesOf(cause)...)
		}
	}
	return NewError(detail, fmt.Errorf(format, args...))
}

// Invalidf returns an error for an invalid request.
func Invalidf(format string, args ...any) error { return Errorf(ReasonInvalid, format, args...) }

// NotFound returns the error for an object that does not exist.
func NotFound(kind, name string) error {
	return NewError(&argonv1.ErrorDetail{Reason: ReasonNotFound, Kind: kind, Name: name},
		fmt.Errorf("%s %q does not exist", kind, name)).Suggest(Remedy(ActionList, kind, ""))
}

// AlreadyExists returns the error for a name that is taken.
func AlreadyExists(kind, name string) error {
	return NewError(&argonv1.ErrorDetail{Reason: ReasonExists, Kind: kind, Name: name},
		fmt.Errorf("%s %q already exists: choose another name", kind, name))
}

// Error is the error of an operation, with a reason code that callers can act on.
type Error struct {
	// Detail has the reason code and identifies the object that the error is about.
	Detail *argonv1.ErrorDetail
	// Err has the message.
	Err error
	// Transport is the original error from the RPC transport. It is set if this Error came from a
	// stream or from another server.
	Transport error
	// Remote is set if a peer returned the error, and unset if it arose on this server.
	Remote bool
}

// Error returns the message, without the reason code.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// IsUnavailable reports whether err says that a server or the quorum is unavailable.
func IsUnavailable(err error) bool {
	reason := DetailOf(err).GetReason()
	return reason == ReasonUnavailable || reason == ReasonNoQuorum
}

// NewError returns err with the given detail.
func NewError(detail *argonv1.ErrorDetail, err error) *Error {
	return &Error{Detail: detail, Err: err}
}

// WithMessage returns a copy of err with another message.
func WithMessage(err *Error, message string) *Error {
	return &Error{Detail: err.Detail, Err: errors.New(message), Transport: err.Transport}
}

// Classify returns the reason code for an error that has none.
func Classify(ctx context.Context, err error) argonv1.ErrorReason {
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded): // The server may notice a deadline before its client does.
		return ReasonTimeout
	case ctx.Err() != nil:
		return ReasonCanceled
	case catalog.Unavailable(err):
		return ReasonNoQuorum
	}
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			return s.reason
		}
	}
	return ReasonInternal
}

// PrefixError prefixes the message of err with its subject, preserving the reason code.
func PrefixError(what string, err error) error {
	if coded, ok := errors.AsType[*Error](err); ok {
		return WithMessage(coded, fmt.Sprintf("%s: %s", what, coded.Error()))
	}
	return fmt.Errorf("%s: %w", what, err)
}

// DetailOf returns the details of the *Error that err wraps, or nil.
func DetailOf(err error) *argonv1.ErrorDetail {
	if coded, ok := errors.AsType[*Error](err); ok {
		return coded.Detail
	}
	return nil
}

// ReasonOf returns the reason with which the API reports an error.
func ReasonOf(ctx context.Context, err error) argonv1.ErrorReason {
	if known, ok := errors.AsType[*Error](err); ok {
		return known.Detail.GetReason()
	}
	return Classify(ctx, err)
}
