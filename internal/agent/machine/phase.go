package machine

import (
	"context"
	"fmt"
)

// phase is what this run of the daemon does with a guest beyond letting it run. At
// most one thing at a time is done: its memory goes into the store, or to another
// server, or comes from one of them.
type phase uint8

const (
	// steady: nothing. The guest is the machine's own, as far as its record says so.
	steady phase = iota
	// restored: it was made of a checkpoint's memory. The catalog's view may still show
	// the order to do so.
	restored
	// arriving: it waits for the state of the one on another server, or has it, and was
	// not told to go on yet.
	arriving
	// saving: its memory goes into the store; it may stand still for that.
	saving
	// sending: its memory goes to another server.
	sending
	// handingOver: all but the last was sent, and its disks are let go of: it is about
	// to run elsewhere.
	handingOver
)

func (p phase) String() string {
	return [...]string{"steady", "restored", "arriving", "saving", "sending", "handing over"}[p]
}

// phaseEvent is what brings a guest from one phase to the next.
type phaseEvent uint8

const (
	// stateAwaited: it is to have the state of the one on another server.
	stateAwaited phaseEvent = iota
	// recordCounts: the view shows the record as it is since the guest was restored, or
	// nobody can tell whether that was recorded.
	recordCounts
	// wentOn: it was told to run, after a migration that had it stand still.
	wentOn
	saveBegan
	saveEnded
	sendBegan
	// disksLeave: from now on they are let go of.
	disksLeave
	// sendEnded: who sent it is done, however that went.
	sendEnded
	// orderGone: the order to send it was taken back.
	orderGone
)

func (e phaseEvent) String() string {
	return [...]string{
		"state awaited", "record counts", "went on", "save began", "save ended", "send began", "disks leave", "send ended", "order gone",
	}[e]
}

// transitions has the phase that follows on what happens in another one. What it does
// not have can't happen.
//
// Who saves or sends a guest holds its devices as they are (lockDevices), so the two
// never meet. A guest may be told to go on while who sends it has not heard yet that
// the order is gone: its phase is the sender's until that one is done.
var transitions = map[phase]map[phaseEvent]phase{
	steady:      {stateAwaited: arriving, wentOn: steady, saveBegan: saving, sendBegan: sending, sendEnded: steady, orderGone: steady},
	restored:    {recordCounts: steady, orderGone: restored},
	arriving:    {wentOn: steady, orderGone: arriving},
	saving:      {wentOn: saving, saveEnded: steady, orderGone: saving},
	sending:     {wentOn: sending, disksLeave: handingOver, sendEnded: steady},
	handingOver: {wentOn: steady, sendEnded: handingOver, orderGone: steady},
}

// guestPhase is a guest's phase, and what it is about.
type guestPhase struct {
	is phase
	// of is the checkpoint that the guest was restored from, or the migration that it is
	// sent for, or was last: a later one is another order.
	of string
}

// after is the phase that follows; an error: what happened can't happen now. of is what
// a phase that begins is about; empty: what the last one was.
func (p guestPhase) after(e phaseEvent, of string) (guestPhase, error) {
	next, ok := transitions[p.is][e]
	if !ok {
		return p, fmt.Errorf("a guest that is %s can't have: %s", p.is, e)
	}
	switch {
	case next == p.is:
		return p, nil
	case of == "" && p.is != restored:
		of = p.of
	}
	return guestPhase{is: next, of: of}, nil
}

// turn changes a guest's phase. What can't be is a bug: it is logged, and refused. The
// caller holds mu.
func (t *guestTable) turn(g *guest, e phaseEvent, of string) error {
	next, err := g.phase.after(e, of)
	if err != nil {
		t.Log.Error("a guest's phase can't change so: this is a bug in argon", "guest", g.id, "err", err)
		return err
	}
	g.phase = next
	return nil
}

// enter is turn for a job: one that was cancelled changes nothing any more, as others
// may be at work by now. with changes what goes with it; nil: nothing.
func (t *guestTable) enter(ctx context.Context, g *guest, e phaseEvent, of string, with func()) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := t.turn(g, e, of); err != nil {
		return err
	}
	if with != nil {
		with()
	}
	t.jobs.Wake()
	return nil
}
