package resource

import (
	"context"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// Budget charges the user who makes a call for the call's memory. It is safe for concurrent use.
type Budget interface {
	// Reserve raises the charge to at least the given bytes, until the call ends.
	Reserve(bytes int) error
	// ReserveSource adds a charge for the buffers of one of the many streams that a streaming call merges. The caller
	// must call release.
	ReserveSource() (release func(), err error)
}

type budgetKey struct{}

// WithBudget returns the context of a call whose memory is charged to b, also on the servers to which it is forwarded.
// A nil Budget has no limit.
func WithBudget(ctx context.Context, b Budget) context.Context {
	return context.WithValue(ctx, budgetKey{}, b)
}

// BudgetOf returns the budget of a call. The cluster's own work has no limit.
func BudgetOf(ctx context.Context) Budget {
	if b, ok := ctx.Value(budgetKey{}).(Budget); ok {
		return b
	}
	return unlimited{}
}

type unlimited struct{}

func (unlimited) Reserve(int) error { return nil }

func (unlimited) ReserveSource() (func(), error) { return func() {}, nil }

// viewExpansion is the bytes of memory that a view needs for one encoded byte. An empty string takes 2 and 16.
const viewExpansion = 8

// ViewBytes estimates the memory of a record's view. That of an app includes all of its instances.
func ViewBytes(st *catalog.State, r proto.Message) int {
	size := proto.Size(r)
	if app, ok := r.(*catalogv1.App); ok {
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			size += proto.Size(m)
		}
	}
	return size * viewExpansion
}
