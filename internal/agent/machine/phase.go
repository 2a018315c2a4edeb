package machine

import (
	"context"
	"fmt"
)

// phase is the operation that the current daemon process is performing on a guest: saving, sending,
// restoring or receiving its memory. At most one operation is in progress at a time.
type phase uint8

const (
	// steady means that no operation is in progress. In this phase, only the machine's catalog
	// record determines whether this guest is the one that should run.
	steady phase = iota
	// restored means that the guest was created from a checkpoint's memory. The catalog view may
	// still show the resume request.
	restored
	// arriving means that the guest is waiting for an incoming migration, or has received it and
	// has not been resumed yet.
	arriving
	// saving means that the guest's memory is being written to the store. The guest may be paused
	// for that.
	saving
	// sending means that the guest's memory is being sent to another server.
	sending
	// handingOver means that the memory transfer is complete except for the guest's final state,
	// and that the disks are being detached. The machine is about to run on the target.
	handingOver
)

func (p phase) String() string {
	return [...]string{"steady", "restored", "arriving", "saving", "sending", "handing over"}[p]
}

// phaseEvent triggers a transition between phases.
type phaseEvent uint8

const (
	// receiveBegan means that the guest is the target of a migration.
	receiveBegan phaseEvent = iota
	// restoreSettled ends the "restored" phase. The event occurs when the catalog view no longer
	// shows the machine's resume request. It also occurs when the write that clears that request
	// has an unknown outcome.
	restoreSettled
	// guestResumed means that the guest was resumed after a migration paused it.
	guestResumed
	saveBegan
	saveEnded
	sendBegan
	// disksReleased means that the guest's disks are detached from now on.
	disksReleased
	// sendEnded means that the sending job has finished, successfully or not.
	sendEnded
	// migrationAborted means that the migration was removed from the machine's record.
	migrationAborted
)

func (e phaseEvent) String() string {
	return [...]string{
		"receive began", "restore settled", "guest resumed", "save began", "save ended", "send began",
		"disks released", "send ended", "migration aborted",
	}[e]
}

// transitions maps a phase and an event to the next phase. Combinations that are not listed are
// invalid.
//
// The saving and sending phases never overlap, because both hold the guest's device lock
// (lockDevices). When a migration is aborted, the guest can resume before the sending job notices
// the abort. The guest then stays in the sending phase until that job finishes.
var transitions = map[phase]map[phaseEvent]phase{
	steady: {
		receiveBegan: arriving, guestResumed: steady, saveBegan: saving, sendBegan: sending, sendEnded: steady,
		migrationAborted: steady,
	},
	restored:    {restoreSettled: steady, migrationAborted: restored},
	arriving:    {guestResumed: steady, migrationAborted: arriving},
	saving:      {guestResumed: saving, saveEnded: steady, migrationAborted: saving},
	sending:     {guestResumed: sending, disksReleased: handingOver, sendEnded: steady},
	handingOver: {guestResumed: steady, sendEnded: handingOver, migrationAborted: steady},
}

// guestPhase is a guest's phase together with the checkpoint or migration that the phase belongs
// to.
type guestPhase struct {
	is phase
	// The "of" field holds a checkpoint ID or a migration ID. For a restored guest, it identifies
	// the checkpoint that the guest was restored from. Otherwise it identifies the guest's current
	// or most recent outgoing migration, so that a later migration is not mistaken for that one.
	of string
}

// after returns the phase that follows event e, or an error if e is invalid in this phase. The
// second argument is the checkpoint or migration ID for the new phase. If it is empty, the previous
// ID is kept.
func (p guestPhase) after(e phaseEvent, of string) (guestPhase, error) {
	next, ok := transitions[p.is][e]
	if !ok {
		return p, fmt.Errorf("invalid transition from phase %s on event %s", p.is, e)
	}
	switch {
	case next == p.is:
		return p, nil
	case of == "" && p.is != restored:
		of = p.of
	}
	return guestPhase{is: next, of: of}, nil
}

// transition changes a guest's phase. An invalid transition is a bug, and is logged and rejected.
// The caller must hold mu.
func (t *guestTable) transition(g *guest, e phaseEvent, of string) error {
	next, err := g.phase.after(e, of)
	if err != nil {
		t.Log.Error("invalid guest phase transition; this is a bug in argon", "guest", g.id, "err", err)
		return err
	}
	g.phase = next
	return nil
}

// enter performs a phase transition on behalf of a job. It changes nothing if the job was canceled,
// because other jobs may have started since. The last argument is an optional callback, which runs
// after the transition and under the same lock.
func (t *guestTable) enter(ctx context.Context, g *guest, e phaseEvent, of string, with func()) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := t.transition(g, e, of); err != nil {
		return err
	}
	if with != nil {
		with()
	}
	t.jobs.Wake()
	return nil
}
