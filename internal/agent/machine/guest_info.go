package machine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// pollGuestAgent periodically queries the guest agent until the guest exits. It first thaws an
// adopted guest, in case the previous daemon exited with the guest's file systems frozen.
func (mon *monitor) pollGuestAgent(ctx context.Context, g *guest) {
	if freezer, ok := g.handle.(hypervisor.Freezer); ok && g.found {
		if err := freezer.Thaw(ctx); err != nil && !errors.Is(err, hypervisor.ErrNoAgent) {
			mon.Log.Debug("failed to thaw adopted guest", "guest", g.id, "err", err)
		}
	}
	talker, ok := g.handle.(hypervisor.GuestAgent)
	if !ok {
		return
	}
	for pause := mon.Tick; ; {
		select {
		case <-ctx.Done():
			return
		case <-g.handle.Done():
			return
		case after := <-g.pauses:
			mon.setClock(ctx, g, talker, after)
		case <-time.After(pause):
		}
		mon.readMemoryInUse(ctx, g)
		found, err := talker.Info(ctx)
		info := &argonv1.GuestInfo{Hostname: found.Hostname, Os: found.OS, Addresses: found.Addresses}
		switch {
		case err == nil:
			pause = agentPollTicks * mon.Tick
		case errors.Is(err, hypervisor.ErrNoAgent):
			info, pause = nil, agentProbeTicks*mon.Tick
		default: // The agent is busy or the guest is frozen.
			pause = agentProbeTicks * mon.Tick
			continue
		}
		mon.table.mu.Lock()
		same := proto.Equal(g.info, info)
		mon.table.mu.Unlock()
		if !same {
			mon.table.update(func() { g.info = info })
		}
	}
}

func (mon *monitor) readMemoryInUse(ctx context.Context, g *guest) {
	if reporter, ok := g.handle.(hypervisor.MemoryReporter); ok {
		ctx, cancel := context.WithTimeout(ctx, agentProbeTicks*mon.Tick)
		defer cancel()
		bytes, _ := reporter.MemoryInUse(ctx) // After an error, the figure is unknown.
		g.memoryInUse.Store(bytes)
	}
}

// MemoryInUse returns the last result of hypervisor.MemoryReporter for the guest of a machine, or 0.
func (rc *Reconciler) MemoryInUse(m *catalogv1.Machine) uint64 {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	if local := rc.table.machines[m.GetMeta().GetId()]; local != nil {
		if g := local.guests[m.GetAssignment().GetEpoch()]; g != nil {
			return g.memoryInUse.Load()
		}
	}
	return 0
}

// guestPause describes a pause during which the guest's clock was stopped. machine and since are set
// only if the pause should be reported as an event.
type guestPause struct {
	machine *catalogv1.Machine
	since   time.Time
	// forDisk is set if the guest was paused for disk I/O and may pause again immediately.
	forDisk bool
}

// resume resumes a paused guest and signals pollGuestAgent to set its clock.
func (g *guest) resume(ctx context.Context, after guestPause) error {
	if err := g.handle.Resume(ctx); err != nil {
		return err
	}
	g.notePause(after)
	return nil
}

// Thawed sets the clock of a machine's guest after the supervisor has thawed the guest.
func (rc *Reconciler) Thawed(machineID string) {
	rc.table.mu.Lock()
	defer rc.table.mu.Unlock()
	if m := rc.table.machines[machineID]; m != nil {
		for _, g := range m.guests {
			g.notePause(guestPause{})
		}
	}
}

// notePause signals pollGuestAgent to set the guest's clock. It never blocks.
func (g *guest) notePause(after guestPause) {
	select {
	case <-g.pauses: // Discard an earlier pause that has not been handled yet.
	default:
	}
	select {
	case g.pauses <- after:
	default: // A concurrent caller has just signaled.
	}
}

// clockTries is the number of attempts, one tick apart, to set a guest's clock. The guest agent may
// be slow to respond just after a resume.
const clockTries = 10

// setClock sets a guest's clock after a pause. It runs in the background, and no reconcile job
// waits for it.
func (mon *monitor) setClock(ctx context.Context, g *guest, talker hypervisor.GuestAgent, after guestPause) {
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
		// While its disk is full, a guest is repeatedly resumed and pauses again. Treat the whole
		// sequence as a single pause, and report it when it ends.
		if err != nil && mon.pausedForDisk(ctx, g) {
			return
		}
		mon.table.update(func() { g.waitedSince = time.Time{} })
		if err == nil {
			return
		}
	}
	if after.machine == nil {
		if err != nil {
			mon.Log.Debug("failed to set guest clock after pause", "guest", g.id, "err", err)
		}
		return
	}
	since := after.since.UTC().Format("2006-01-02 15:04:05 MST")
	severity, reason, message := argonv1.Severity_SEVERITY_INFO, "machine-clock-set",
		fmt.Sprintf("guest clock was set after a pause that began at %s", since)
	if err != nil {
		severity, reason = argonv1.Severity_SEVERITY_WARNING, "machine-clock-behind"
		message = fmt.Sprintf("guest clock is behind after a pause that began at %s, and could not be set: %v: "+
			"set it in the guest, or install the guest agent",
			since, err)
	}
	mon.Emit(ctx, record.MachineEvent(after.machine, severity, reason, message))
}

// pausedForDisk reports whether the guest is paused for disk I/O. It queries the hypervisor,
// because the cached status may predate the resume.
func (mon *monitor) pausedForDisk(ctx context.Context, g *guest) bool {
	ctx, cancel := withHypervisorTimeout(ctx, mon.Tick)
	defer cancel()
	now, err := g.handle.Status(ctx)
	return err == nil && now.Reason == hypervisor.ByDisk
}
