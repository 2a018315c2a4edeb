package machine

import (
	"context"
	"fmt"
	"time"
)

// minCopyRate is the rate, in bytes per second, below which copying a paused guest's memory counts as stuck.
const minCopyRate = 8 << 20

// pauseLimit is how long a job may keep a guest paused, apart from the time for copying its memory.
type pauseLimit time.Duration

// pauseTooLongError is the cause with which a job that has exceeded its pauseLimit is canceled.
type pauseTooLongError time.Duration

func (e pauseTooLongError) Error() string {
	return fmt.Sprintf("the guest was paused for longer than %v", time.Duration(e).Round(time.Second))
}

// start begins a pause during which a job copies at most the given number of bytes. It cancels the job unless the
// returned timer is stopped in time.
func (l pauseLimit) start(cancel context.CancelCauseFunc, bytes uint64) *time.Timer {
	limit := time.Duration(l) + time.Duration(bytes/minCopyRate)*time.Second
	return time.AfterFunc(limit, func() { cancel(pauseTooLongError(limit)) })
}

// explainPause replaces the error of a job that was canceled for a long pause with that cause.
func explainPause(ctx context.Context, err error) error {
	if cause, ok := context.Cause(ctx).(pauseTooLongError); ok && err != nil {
		return cause
	}
	return err
}
