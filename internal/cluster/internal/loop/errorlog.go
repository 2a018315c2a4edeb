package loop

import (
	"context"
	"log/slog"
)

// ErrorLog logs what keeps a loop from its work once, and not each time that
// the loop tries again. For one goroutine.
type ErrorLog struct {
	Log     *slog.Logger
	Message string
	// Last is what was complained of; empty while all is well.
	Last string
}

// Report logs an error, unless it is the last one still, or ctx has ended; nil
// ends the trouble. It reports whether there is any.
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
