package restore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/volume"
)

const (
	// commitInterval is how often progress is recorded while no write waits for it.
	commitInterval = time.Second
	commitTimeout  = 10 * time.Second
)

func (a *attachment) requestCommit() {
	select {
	case a.commitNow <- struct{}{}:
	default:
	}
}

// awaitFilled waits until the catalog lists the segments of a range, which must have been copied. It
// reports false if the attachment ends first.
func (a *attachment) awaitFilled(r volume.Range) bool {
	for {
		committed := a.progress.nextCommit()
		if a.progress.isFilled(r) {
			return true
		}
		a.requestCommit()
		select {
		case <-committed:
		case <-a.ctx.Done():
			return false
		}
	}
}

// commitLoop records progress until the restore finishes. One commit serves all waiting writes, and
// copying continues during a commit.
func (a *attachment) commitLoop() {
	r := a.record.GetRestore()
	last := update{filled: bitmap(r.GetFilled()), problem: r.GetProblem(), damaged: r.GetDamaged()}
	for !last.complete {
		select {
		case <-a.commitNow:
		case <-time.After(commitInterval):
		case <-a.ctx.Done():
			return
		}
		next := a.progress.update()
		err := a.commit(last, next)
		if errors.Is(err, volume.ErrDeposed) {
			a.Attachment.Abandon()
			return
		}
		if a.progress.report("record progress", err); err == nil {
			a.progress.setFilled(next.filled)
			a.notify(last, next)
			last = next
		}
	}
	a.finished.Store(true)
}

func (a *attachment) commit(last, next update) error {
	if bytes.Equal(next.filled, last.filled) && next.problem == last.problem && !next.complete {
		return nil
	}
	if err := a.do(&volume.Request{Op: volume.OpFlush}); err != nil {
		return errors.Join(err, a.write(func(v *catalogv1.Volume) { v.Restore.Problem = describe(err) }))
	}
	return a.write(next.apply)
}

// write changes the volume's record in this attachment's epoch.
func (a *attachment) write(change func(*catalogv1.Volume)) error {
	ctx, cancel := context.WithTimeout(a.ctx, commitTimeout)
	defer cancel()
	_, err := a.env.Catalog.UpdateVolume(ctx, a.record.GetMeta().GetId(), func(v *catalogv1.Volume) error {
		if err := volume.Deposed(v, a.record.GetEpoch()); err != nil {
			return err
		}
		if v.GetRestore() != nil { // The reply to the final commit may have been lost.
			change(v)
		}
		return nil
	})
	return err
}

func (a *attachment) notify(last, next update) {
	note := func(severity argonv1.Severity, reason, outcome string) {
		message := fmt.Sprintf("the restore of backup %s %s", a.record.GetRestore().GetBackupId(), outcome)
		a.env.Note(a.record.GetMeta().GetId(), volume.Note{Severity: severity, Reason: reason, Message: message})
	}
	switch {
	case next.complete && len(next.lost) > 0:
		note(argonv1.Severity_SEVERITY_WARNING, "restore-damaged", "has finished, with zeros in place of damaged data")
	case next.complete:
		note(argonv1.Severity_SEVERITY_INFO, "volume-restored", "has finished")
	case next.damaged && !last.damaged:
		note(argonv1.Severity_SEVERITY_WARNING, "restore-damaged", "cannot finish: "+next.problem)
	}
}
