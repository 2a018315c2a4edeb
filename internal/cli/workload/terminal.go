package workload

import (
	"context"
)

// DetachKey is ctrl-], as in telnet.
const DetachKey = 0x1d

// IgnoreDetach is err unless whoever had the console has left it.
func IgnoreDetach(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}
