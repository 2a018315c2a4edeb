package cliflag

import (
	"time"

	"github.com/spf13/cobra"
)

// Wait say whether a command returns before what it asked for is true. A
// Timeout of 0 is for as long as there is progress.
type Wait struct {
	NoWait  bool
	Timeout time.Duration
}

// Add is for commands that wait for as long as there is progress.
func (w *Wait) Add(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&w.NoWait, "no-wait", false, "return at once")
	cmd.Flags().DurationVar(&w.Timeout, "timeout", 0, "wait no longer than this (default: while there is progress)")
}

// AddBounded is for those that don't.
func (w *Wait) AddBounded(cmd *cobra.Command, timeout time.Duration) {
	cmd.Flags().BoolVar(&w.NoWait, "no-wait", false, "return at once")
	cmd.Flags().DurationVar(&w.Timeout, "timeout", timeout, "wait no longer than this")
}
