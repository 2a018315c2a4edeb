package resource

import (
	"cmp"
	"context"
	"sync/atomic"
)

// Effects records a call's side effects for the audit log. It is safe for concurrent use.
type Effects struct {
	// Committed is set once the call may have changed the catalog. The call may still fail or be canceled.
	Committed atomic.Bool
	// Replayed is set if the call has only repeated the response of an earlier request with the same ID.
	Replayed atomic.Bool
	// ComparedSecret is set if the response may confirm a guess of a secret that the caller cannot read.
	ComparedSecret atomic.Bool
}

type effectsKey struct{}

// WithEffects returns the context for a new call.
func WithEffects(ctx context.Context) context.Context {
	return context.WithValue(ctx, effectsKey{}, &Effects{})
}

// EffectsOf returns the effects of the current call. Outside a call, they are discarded.
func EffectsOf(ctx context.Context) *Effects {
	effects, _ := ctx.Value(effectsKey{}).(*Effects)
	return cmp.Or(effects, &Effects{})
}
