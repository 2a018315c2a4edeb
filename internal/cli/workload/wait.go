package workload

import (
	"time"
)

const (
	// StallTimeout is how long a command waits for a machine whose state does not change.
	StallTimeout = 2 * time.Minute
	// A command stops waiting for a workload that has failed MaxFailures times in a row, or that
	// has stayed failed for FailureTimeout. A single failure does not end the wait, because the
	// cluster retries. The first retry is after one second.
	MaxFailures    = 3
	FailureTimeout = 10 * time.Second
)
