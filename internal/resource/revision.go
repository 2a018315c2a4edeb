package resource

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file implements optimistic concurrency control. A request carries the revision of the record
// that the client read. If another client has changed the record since, the request fails with a
// conflict error that identifies that client. Only API requests count as changes. The cluster's own
// updates, such as to a machine's status, never cause a conflict.

// RecordRequest is a request that names one record and the revision that the caller last read.
type RecordRequest interface {
	GetName() string
	// GetRevision returns the revision of the record that the caller read, or 0 to accept any
	// revision.
	GetRevision() int64
}

// AnyRevision is a RecordRequest that accepts any revision of the named record.
type AnyRevision string

func (w AnyRevision) GetName() string  { return string(w) }
func (AnyRevision) GetRevision() int64 { return 0 }

// CheckRevision returns an error if the record was changed, or removed and recreated, after the
// caller read it.
func CheckRevision(kind string, meta *argonv1.Meta, req RecordRequest) error {
	read, last := req.GetRevision(), meta.GetLastChange()
	switch {
	case read == 0:
		return nil
	case read < meta.GetCreatedRevision():
		return Errorf(ReasonConflict, "%s was removed and recreated since revision %d: reload it and try again",
			Object{kind, meta.GetName()}, read)
	case last == nil || read > last.GetFromRevision():
		return nil
	}
	return NewError(&argonv1.ErrorDetail{
		Reason: ReasonConflict, Kind: kind, Name: meta.GetName(), ChangedBy: last.GetBy(), Changed: last.GetTime(),
	},
		fmt.Errorf("%s %s was changed since revision %d, last by %s at %s: reload it and try again",
			kind, meta.GetName(), read, last.GetBy(), last.GetTime().AsTime().UTC().Format(time.RFC3339)))
}

// SetChangedBy records the caller as the author of the record's last change.
func (env *Env) SetChangedBy(ctx context.Context, st *catalog.State, meta *argonv1.Meta) {
	meta.LastChange = &argonv1.Change{
		By: CallerName(st, env.EntryServer(ctx), CallerFrom(ctx)), Time: timestamppb.New(env.Now()),
		// After a rename, a client may hold the revision of the object that had the name before.
		FromRevision: max(meta.GetRevision(), st.Revision),
	}
}
