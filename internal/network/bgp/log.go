package bgp

import (
	"context"
	"log/slog"

	"golang.org/x/time/rate"
)

// logBurst is the number of records that a session may log at once. After that, it may log one in each second.
const logBurst = 100

// limitedHandler drops the records that exceed a rate. GoBGP logs every malformed message of a router.
type limitedHandler struct {
	slog.Handler
	limit *rate.Limiter
}

func (h limitedHandler) Handle(ctx context.Context, r slog.Record) error {
	if !h.limit.Allow() {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h limitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return limitedHandler{h.Handler.WithAttrs(attrs), h.limit}
}

func (h limitedHandler) WithGroup(name string) slog.Handler {
	return limitedHandler{h.Handler.WithGroup(name), h.limit}
}
