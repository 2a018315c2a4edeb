package resource

import "context"

type reserverKey struct{}

// WithReserver returns a context in which ReserveSource calls reserve.
func WithReserver(ctx context.Context, reserve func(context.Context) (release func(), err error)) context.Context {
	return context.WithValue(ctx, reserverKey{}, reserve)
}

// ReserveSource charges the caller for the buffers of one of the many streams that a streaming call merges. The caller
// must call release, even after an error.
func ReserveSource(ctx context.Context) (release func(), err error) {
	return ctx.Value(reserverKey{}).(func(context.Context) (func(), error))(ctx)
}
