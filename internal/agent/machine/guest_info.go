package machine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// listen asks a guest's agent now and then how the guest is, until it is gone.
// One that a daemon before this one froze, and had no time to thaw, is thawed.
func (mon *monitor) listen(ctx context.Context, g *guest) {
	if freezer, ok := g.handle.(hypervisor.Freezer); ok && g.found {
		if err := freezer.Thaw(ctx); err != nil && !errors.Is(err, hypervisor.ErrNoAgent) {
			mon.Log.Debug("a guest that was found running could not be thawed", "guest", g.id, "err", err)
		}
	}
	talker, ok := g.handle.(hypervisor.Talker)
	if !ok {
		return
	}
	for pause := mon.Tick; ; {
		select {
		case <-ctx.Done():
			return
		case <-g.handle.Done():
			return
		case after := <-g.stood:
			mon.setClock(ctx, g, talker, after)
		case <-time.After(pause):
		}
		found, err := talker.Info(ctx)
		info := &argonv1.GuestInfo{Hostname: found.Hostname, Os: found.OS, Addresses: found.Addresses}
		switch {
		case err == nil:
			pause = askAgain * mon.Tick
		case errors.Is(err, hypervisor.ErrNoAgent):
			info, pause = nil, askEvery*mon.Tick
		default: // it is busy, or frozen
			pause = askEvery * mon.Tick
			continue
		}
		mon.table.mu.Lock()
		same := proto.Equal(g.info, info)
		mon.table.mu.Unlock()
		if !same {
			mon.table.note(func() { g.info = info })
		}
	}
}

// stop is how a guest stood still, and its clock with it: the machine, and when it
// began, if that is worth telling.
type stop struct {
	machine *argonv1.Machine
	since   time.Time
	// forDisk: it waited for a disk, and may have to again at once.
	forDisk bool
}

// goOn makes a guest run that stood still. Who listens to its agent sets its clock.
func (g *guest) goOn(ctx context.Context, after stop) error {
	if err := g.handle.Resume(ctx); err != nil {
		return err
	}
	select {
	case <-g.stood: // one that was not seen to yet
	default:
	}
	select {
	case g.stood <- after:
	default: // somebody else has just said so
	}
	return nil
}

// clockTries is how often a guest's agent is asked to set its clock, a tick apart: one
// that has just come back may take a moment.
const clockTries = 10

// setClock sets a guest's clock after it stood still. Nothing waits for that.
func (mon *monitor) setClock(ctx context.Context, g *guest, talker hypervisor.Talker, after stop) {
	var err error
	for range clockTries {
		if err = talker.SetClock(ctx); err == nil {
			break
		}
		select {
		case <-ctx.Done():
			return
		case <-g.handle.Done():
			return
		case <-time.After(mon.Tick):
		}
	}
	if after.forDisk {
		// While a disk is full its guest is tried again and again: that is one wait, told at its end.
		if err != nil && mon.waitsAgain(ctx, g) {
			return
		}
		mon.table.note(func() { g.waitedSince = time.Time{} })
		if err == nil {
			return
		}
	}
	if after.machine == nil {
		if err != nil {
			mon.Log.Debug("a guest's clock was not set after it stood still", "guest", g.id, "err", err)
		}
		return
	}
	since := after.since.UTC().Format("2006-01-02 15:04:05 MST")
	severity, reason, message := argonv1.Severity_SEVERITY_INFO, "machine-clock-set", fmt.Sprintf("its clock, which stood still since %s, was set", since)
	if err != nil {
		severity, reason = argonv1.Severity_SEVERITY_WARNING, "machine-clock-behind"
		message = fmt.Sprintf("its clock stood still since %s, and could not be set: %v: set it from inside, or install the guest agent", since, err)
	}
	mon.Emit(ctx, record.MachineEvent(after.machine, severity, reason, message))
}

// waitsAgain asks the hypervisor: what was noted of the guest may be of before it went on.
func (mon *monitor) waitsAgain(ctx context.Context, g *guest) bool {
	ctx, cancel := answering(ctx, mon.Tick)
	defer cancel()
	now, err := g.handle.Status(ctx)
	return err == nil && now.Reason == hypervisor.ByDisk
}
