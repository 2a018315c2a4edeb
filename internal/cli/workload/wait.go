package workload

import (
	"time"
)

const (
	// StallTimeout is how long a command waits for a machine whose state does not change.
	StallTimeout = 2 * time.Minute
	// A command stops waiting after MaxFailures consecutive failures, or when one failure lasts for
	// FailureTimeout. A single failure is not final, because the cluster retries, first after one
	// second.
	MaxFailures    = 3
	FailureTimeout = 10 * time.Second
)
