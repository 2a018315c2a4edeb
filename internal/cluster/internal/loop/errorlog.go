package loop

import (
	"context"
	"log/slog"
)

// ErrorLog logs a loop's error once instead of on every retry. It is not safe for concurrent use.
type ErrorLog struct {
	Log     *slog.Logger
	Message string
	// Last is the most recently logged error, or empty after a success.
	Last string
}

// Report logs err, unless err is the same as the last logged error or ctx is done. A nil err clears
// the last logged error. Report returns true if err is not nil and ctx is not done.
func (c *ErrorLog) Report(ctx context.Context, err error) bool {
	switch {
	case err == nil:
		c.Last = ""
		return false
	case ctx.Err() != nil:
		return false
	case err.Error() != c.Last:
		c.Last = err.Error()
		c.Log.Warn(c.Message, "err", err)
	}
	return true
}
