package resource

import (
	"fmt"
	"slices"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
)

// This file implements two safety checks for removals. The first enforces deletion protection. The
// second requires the caller's confirmation if a removal would also destroy data that the request
// does not name.

// lossesInMessage is the maximum number of destroyed objects that an error message lists. The
// error's detail lists all of them.
const lossesInMessage = 3

// CheckUnprotected refuses to remove a record that has deletion protection.
func CheckUnprotected(kind string, meta *argonv1.Meta) error {
	if !meta.GetDeletionProtection() {
		return nil
	}
	return Errorf(ReasonProtected, "%s has deletion protection: turn the protection off first", Object{kind, meta.GetName()})
}

// removalRequest is a request in which the caller can confirm that data may be destroyed.
type removalRequest interface {
	GetAcceptLoss() bool
	GetAcceptedLosses() []string
}

// CheckLosses returns an error if a removal would destroy additional objects, listed in losses, and
// the caller has not confirmed that.
func CheckLosses(subject Object, req removalRequest, losses []string) error {
	unaccepted := func(loss string) bool { return !slices.Contains(req.GetAcceptedLosses(), loss) }
	if req.GetAcceptLoss() || !slices.ContainsFunc(losses, unaccepted) {
		return nil
	}
	losses = slices.Compact(slices.Sorted(slices.Values(losses)))
	return NewError(&argonv1.ErrorDetail{Reason: ReasonWouldLoseData, Kind: subject.Kind, Name: subject.Name, Losses: losses},
		fmt.Errorf("removing %s would also destroy %s, and the request does not confirm that data loss",
			subject, english.WordSeries(Abbreviate(losses, lossesInMessage), "and")))
}

// IsDeleting reports whether a record remains only for its cleanup. r may be nil.
func IsDeleting(r schema.Object) bool {
	switch r := r.(type) {
	case *catalogv1.Machine:
		return r.GetRun().GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED
	case *catalogv1.App:
		return r.GetDesired() == argonv1.DesiredState_DESIRED_STATE_REMOVED
	case interface{ GetRemoving() bool }:
		return r.GetRemoving()
	}
	return r != nil && r.GetMeta().GetDeleting()
}

// Abbreviate returns the first items, followed by the number of the others, such as "3 more". It does not modify items.
func Abbreviate(items []string, shown int) []string {
	if len(items) <= shown {
		return items
	}
	return append(items[:shown:shown], fmt.Sprintf("%d more", len(items)-shown))
}
