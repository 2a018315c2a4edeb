package ops

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// This file: who changes a record says what it has read, and hears who was faster.
// Only what people and programs ask for counts. What the cluster writes down by itself,
// such as a machine's state, is in nobody's way.

// RecordRequest is a request about one record.
type RecordRequest interface {
	GetName() string
	// GetRevision is that of the record as the caller has read it; 0: any.
	GetRevision() int64
}

// AnyRevision is a request that is good for any revision.
type AnyRevision string

func (w AnyRevision) GetName() string  { return string(w) }
func (AnyRevision) GetRevision() int64 { return 0 }

// CheckRevision refuses a request if somebody has changed its record since the caller read
// it, or made another one of that name.
func CheckRevision(kind string, meta *argonv1.Meta, req RecordRequest) error {
	read, last := req.GetRevision(), meta.GetLastChange()
	switch {
	case read == 0:
		return nil
	case read < meta.GetCreatedRevision():
		return Errorf(ReasonConflict, "%s was removed and made anew since revision %d: look at it again", Resource{kind, meta.GetName()}, read)
	case last == nil || read > last.GetFromRevision():
		return nil
	}
	return NewError(&argonv1.ErrorDetail{Reason: ReasonConflict, Kind: kind, Name: meta.GetName(), ChangedBy: last.GetBy(), Changed: last.GetTime()},
		fmt.Errorf("%s %s was changed since revision %d, last by %s at %s: look at it again",
			kind, meta.GetName(), read, last.GetBy(), last.GetTime().AsTime().UTC().Format(time.RFC3339)))
}

// SetChangedBy writes into a record who changes it.
func (p *Parts) SetChangedBy(ctx context.Context, st *catalog.State, meta *argonv1.Meta) {
	meta.LastChange = &argonv1.Change{
		By: CallerName(st, p.EntryServer(ctx), CallerFrom(ctx)), Time: timestamppb.New(p.Now()), FromRevision: meta.GetRevision(),
	}
}
