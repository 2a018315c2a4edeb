package workload

import (
	"context"
)

// DetachKey is Ctrl-], as in telnet.
const DetachKey = 0x1d

// IgnoreDetach returns err, or nil if the user has detached from the console.
func IgnoreDetach(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
