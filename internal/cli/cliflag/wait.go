package cliflag

import (
	"time"

	"github.com/spf13/cobra"
)

// Wait holds the flags that control whether a command waits for its request to take effect. If
// Timeout is 0, the command waits for as long as the operation makes progress.
type Wait struct {
	NoWait  bool
	Timeout time.Duration
}

// Add adds the wait flags to a command that has no default timeout. Such a command waits for as
// long as the operation makes progress.
func (w *Wait) Add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&w.NoWait, "no-wait", false, "return without waiting")
	cmd.Flags().DurationVar(&w.Timeout, "timeout", 0, "maximum time to wait (default: as long as there is progress)")
}

// AddBounded adds the flags to a command that has a default timeout.
func (w *Wait) AddBounded(cmd *cobra.Command, timeout time.Duration) {
	cmd.Flags().BoolVar(&w.NoWait, "no-wait", false, "return without waiting")
	cmd.Flags().DurationVar(&w.Timeout, "timeout", timeout, "maximum time to wait")
}

// Expired returns a channel that receives a value after the timeout, or never if the timeout is 0.
func (w Wait) Expired() <-chan time.Time {
	if w.Timeout == 0 {
		return nil
	}
	return time.After(w.Timeout)
}
