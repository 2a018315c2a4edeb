package move

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/volume"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

var (
	// attemptPauses is the backoff after a failed attempt, which may have copied the whole volume.
	attemptPauses = backoff.Exponential{Initial: time.Second, Max: 5 * time.Minute}
	// commitPauses is the backoff for the update that switches stores. Requests wait meanwhile.
	commitPauses = backoff.Exponential{Initial: 50 * time.Millisecond, Max: 500 * time.Millisecond}

	errInterrupted = errors.New("the volume was detached or failed over")
)

// watch carries out the moves that the volume's record requests, until ctx is done or the attachment
// ends.
func (a *attachment) watch(ctx context.Context) {
	select {
	case <-a.ready:
	case <-ctx.Done():
	}
	for failures := 0; ctx.Err() == nil && a.Unwrap().Err() == nil; {
		changed := a.env.View.VolumeChanged(a.id)
		var retry <-chan time.Time
		switch err := a.advance(ctx, a.env.View.Volume(a.id)); {
		case err != nil && !errors.Is(err, volume.ErrMoveChanged):
			failures++
			changed, retry = nil, time.After(attemptPauses.After(failures))
		case a.env.View.Volume(a.id).GetMove() == nil:
			failures = 0
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
		case <-a.Unwrap().Done():
			return
		}
	}
}

// advance takes the next step of the volume's move, if it has one.
func (a *attachment) advance(ctx context.Context, v *catalogv1.Volume) error {
	if attempt := v.GetMove().GetAttempt(); attempt != 0 {
		return a.discard(ctx, attempt, errInterrupted)
	}
	if !driver.MoveReady(v) {
		return nil
	}
	attempt := rand.Uint64() | 1
	v, err := a.update(ctx, func(v *catalogv1.Volume) error {
		if !driver.MoveReady(v) || v.GetMove().GetAttempt() != 0 {
			return volume.ErrMoveChanged
		}
		v.Move.Attempt, v.Move.Problem = attempt, ""
		return nil
	})
	if err != nil {
		return err
	}
	if err := a.move(ctx, v); err != nil {
		return errors.Join(err, a.discard(ctx, attempt, err))
	}
	a.env.Note(a.id, volume.Note{
		Severity: argonv1.Severity_SEVERITY_INFO, Reason: "volume-moved",
		Message: "moved to store " + v.GetMove().GetStore(),
	})
	return nil
}

// discard gives up an attempt, so that the controller provides a blank target. Only a primary whose
// source has served requests does this. After the catalog was restored from a backup, the source may
// be gone, and the target may hold the only copy.
func (a *attachment) discard(ctx context.Context, attempt uint64, cause error) error {
	if a.Unwrap().Status().GetCondition() == argonv1.VolumeCondition_VOLUME_CONDITION_REFUSED {
		return volume.ErrClosed
	}
	v, err := a.update(ctx, func(v *catalogv1.Volume) error {
		if err := volume.CheckMoveAttempt(v, attempt); err != nil {
			return err
		}
		driver.RestartMove(v, cause.Error(), time.Now())
		return nil
	})
	if err == nil {
		message := fmt.Sprintf("the move to store %s starts again: %v", v.GetMove().GetStore(), cause)
		a.env.Note(a.id, volume.Note{Severity: argonv1.Severity_SEVERITY_WARNING, Reason: "move-restarted", Message: message})
	}
	return err
}

// move makes one attempt. The record v names the attempt and its blank target.
func (a *attachment) move(ctx context.Context, v *catalogv1.Volume) (err error) {
	engine, _ := driver.Engine(v.GetMove().GetStore())
	target, err := a.env.Stores.Attach(ctx, volume.AttachRequest{
		Store: engine, VolumeID: a.id, MachineID: a.machineID, Epoch: a.epoch, MoveAttempt: v.GetMove().GetAttempt(), GuestRuns: true,
	})
	if err != nil {
		return err
	}
	c := &copier{source: a.Unwrap(), target: target, gate: &a.gate, progress: &a.moved}
	a.dirty.Store(&c.dirty)
	defer func() {
		a.dirty.Store(nil)
		a.moved.Store(0)
		a.promises.refuse(false)
		if err != nil {
			target.Abandon()
		} else {
			c.source.Abandon()
		}
	}()
	copying, stop := a.whileCurrent(ctx, v)
	defer stop()
	if err := c.copyAll(copying); err != nil {
		return err
	}
	if err := backoff.Sleep(copying, a.promises.refuse(true)); err != nil {
		return err
	}
	if err := c.synchronize(copying); err != nil { // Do most of the remaining work before the pause.
		return err
	}
	a.gate.Lock()
	defer a.gate.Unlock()
	if err := c.synchronize(copying); err != nil {
		return err
	}
	if err := a.commit(ctx, v.GetMove()); err != nil {
		return err
	}
	a.current.Store(&target)
	return nil
}

// whileCurrent returns a context that is canceled if the attempt in the given record is withdrawn or
// its target is damaged. The caller must call stop.
func (a *attachment) whileCurrent(ctx context.Context, started *catalogv1.Volume) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() {
		for ctx.Err() == nil {
			changed := a.env.View.VolumeChanged(a.id)
			if v := a.env.View.Volume(a.id); v.GetMeta().GetRevision() > started.GetMeta().GetRevision() {
				if err := checkTarget(v, started.GetMove().GetAttempt()); err != nil {
					cancel(err)
				}
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	})
	return ctx, func() {
		cancel(nil)
		watcher.Wait()
	}
}

// checkTarget returns an error unless the attempt is current and its target is fully redundant.
func checkTarget(v *catalogv1.Volume, attempt uint64) error {
	if err := volume.CheckMoveAttempt(v, attempt); err != nil || driver.MoveReady(v) {
		return err
	}
	return errors.New("the target has lost a replica")
}

// commitGrace is how long a detach waits for a commit that is in flight.
const commitGrace = 3 * time.Second

// commit makes the target the volume's store. It retries until the outcome is known, because neither
// store may serve a request before that. If it has to give up, it ends the attachment.
func (a *attachment) commit(ctx context.Context, move *argonv1.VolumeMove) error {
	for failures := 1; ; failures++ {
		var refused error
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitGrace)
		_, err := a.update(bounded, func(v *catalogv1.Volume) error {
			if refused = nil; driver.StoreName(v) == move.GetStore() {
				return nil // An earlier try has succeeded.
			}
			if refused = checkTarget(v, move.GetAttempt()); refused == nil {
				driver.CompleteMove(v, time.Now())
			}
			return nil // Even a refusal is written, so that an earlier try cannot succeed later.
		})
		cancel()
		if err == nil {
			return refused
		}
		if errors.Is(err, volume.ErrDeposed) || commitPauses.Wait(ctx, failures) != nil {
			a.Unwrap().Abandon()
			return fmt.Errorf("switch to store %s: %w", move.GetStore(), err)
		}
	}
}

// update changes the volume's record in this attachment's epoch.
func (a *attachment) update(ctx context.Context, change func(*catalogv1.Volume) error) (*catalogv1.Volume, error) {
	return a.env.Catalog.UpdateVolume(ctx, a.id, func(v *catalogv1.Volume) error {
		if err := volume.Deposed(v, a.epoch); err != nil {
			return err
		}
		return change(v)
	})
}
