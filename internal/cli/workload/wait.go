package workload

import (
	"time"
)

const (
	// StallTimeout is how long a command waits for a machine of which nothing changes.
	StallTimeout = 2 * time.Minute
	// MaxFailures is how many failures in a row are enough, and failingTime how
	// long one may last: what has failed is tried again by the cluster, first after
	// a second, and the next attempt may be the one that works.
	MaxFailures    = 3
	FailureTimeout = 10 * time.Second
)
