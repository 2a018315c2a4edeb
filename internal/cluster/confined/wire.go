package confined

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	confinedv1 "github.com/argon-cluster/argon/api/argon/confined/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

const (
	serviceName = "argon.confined.v1.ConfinedService"
	// MethodPrefix is the prefix of the full gRPC method name of every Gateway RPC.
	MethodPrefix = "/" + serviceName + "/"
	// RenewLeaseMethod is the full gRPC method name of the stream that renews a lease.
	RenewLeaseMethod = MethodPrefix + "RenewLease"
)

// wrap converts a record to the oneof message that the RPCs carry. The message is empty if the
// oneof has no case for the record's kind.
func wrap(r catalog.Record) *confinedv1.Record {
	w := &confinedv1.Record{}
	switch r := r.(type) {
	case *argonv1.Server:
		w.Record = &confinedv1.Record_Server{Server: r}
	case *catalogv1.Machine:
		w.Record = &confinedv1.Record_Machine{Machine: r}
	case *catalogv1.Volume:
		w.Record = &confinedv1.Record_Volume{Volume: r}
	case *catalogv1.Image:
		w.Record = &confinedv1.Record_Image{Image: r}
	case *catalogv1.Checkpoint:
		w.Record = &confinedv1.Record_Checkpoint{Checkpoint: r}
	case *catalogv1.FloatingIP:
		w.Record = &confinedv1.Record_FloatingIp{FloatingIp: r}
	}
	return w
}

// unwrap is the inverse of wrap.
func unwrap(w *confinedv1.Record) (named, error) {
	switch r := w.GetRecord().(type) {
	case *confinedv1.Record_Server:
		return r.Server, nil
	case *confinedv1.Record_Machine:
		return r.Machine, nil
	case *confinedv1.Record_Volume:
		return r.Volume, nil
	case *confinedv1.Record_Image:
		return r.Image, nil
	case *confinedv1.Record_Checkpoint:
		return r.Checkpoint, nil
	case *confinedv1.Record_FloatingIp:
		return r.FloatingIp, nil
	}
	return nil, denied("use a record that is not a server, machine, volume, image, checkpoint or floating IP")
}

// errorCodes maps the errors that callers test for to gRPC codes and back.
var errorCodes = []struct {
	err  error
	code codes.Code
}{
	{catalog.ErrConflict, codes.Aborted},
	{catalog.ErrNotFound, codes.NotFound},
	{catalog.ErrFull, codes.ResourceExhausted},
	{context.DeadlineExceeded, codes.DeadlineExceeded},
	{context.Canceled, codes.Canceled},
}

// toStatus converts a handler's error to a gRPC status.
func toStatus(err error) error {
	for _, known := range errorCodes {
		if errors.Is(err, known.err) {
			return status.Error(known.code, err.Error())
		}
	}
	switch {
	case errors.Is(err, errDenied):
		return status.Error(codes.PermissionDenied, err.Error())
	case catalog.Unavailable(err):
		return status.Error(codes.Unavailable, err.Error())
	}
	return status.Error(codes.Unknown, err.Error())
}

// fromStatus is the inverse of toStatus.
func fromStatus(method string, err error) error {
	for _, known := range errorCodes {
		if status.Code(err) == known.code {
			return fmt.Errorf("call %s: %w", method, known.err)
		}
	}
	return fmt.Errorf("call %s: %w", method, err)
}
