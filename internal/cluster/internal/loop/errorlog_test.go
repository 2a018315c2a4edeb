package loop

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
)

func TestLogLimiter(t *testing.T) {
	var logged strings.Builder
	c := ErrorLog{Log: slog.New(slog.NewTextHandler(&logged, nil)), Message: "it rains"}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	wet, cold := errors.New("wet"), errors.New("cold")
	for i, tt := range []struct {
		ctx     context.Context
		err     error
		trouble bool
		lines   int
	}{
		{t.Context(), wet, true, 1},
		{t.Context(), wet, true, 1},
		{t.Context(), cold, true, 2},
		{ended, wet, false, 2},
		{t.Context(), nil, false, 2},
		{t.Context(), cold, true, 3},
	} {
		if got := c.Report(tt.ctx, tt.err); got != tt.trouble || strings.Count(logged.String(), "it rains") != tt.lines {
			t.Errorf("step %d: Report = %v, log is %q", i, got, logged.String())
		}
	}
}
