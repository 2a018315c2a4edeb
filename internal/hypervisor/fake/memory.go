package fake

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/host/chans"
	"github.com/argon-cluster/argon/internal/hypervisor"
)

// paused is the status of a guest that was paused on request.
var paused = hypervisor.Status{State: hypervisor.Paused, Reason: hypervisor.ByRequest}

// Restore implements hypervisor.Restorer.
func (h *Hypervisor) Restore(_ context.Context, spec hypervisor.Spec, memory io.Reader) (hypervisor.Guest, error) {
	content, err := io.ReadAll(memory)
	if err != nil {
		return nil, err
	}
	started, err := h.start(spec, hypervisor.Running)
	if err != nil {
		return nil, err
	}
	g := started.(*Guest)
	g.Set(paused)
	g.SetMemory(string(content))
	return g, nil
}

// SetMemory sets the guest's memory content.
func (g *Guest) SetMemory(content string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.memory = content
}

// Memory returns the guest's memory content.
func (g *Guest) Memory() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.memory
}

// FailSave makes all subsequent calls to Save fail with err, or succeed again if err is nil.
func (g *Guest) FailSave(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.saveErr = err
}

// SavePausedOnly makes the guest unable to save its memory while running. The guest then stays
// paused until its memory has been written.
func (g *Guest) SavePausedOnly() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pausedOnly = true
}

// Pause implements hypervisor.Guest.
func (g *Guest) Pause(context.Context) error {
	g.Set(paused)
	return nil
}

// Platform implements hypervisor.Guest.
func (g *Guest) Platform(ctx context.Context) (hypervisor.Platform, error) {
	if err := ctx.Err(); err != nil {
		return hypervisor.Platform{}, err
	}
	return hypervisor.Platform{Machine: g.kind, Version: "1"}, nil
}

// PrepareSave implements hypervisor.Saver.
func (g *Guest) PrepareSave(context.Context) (hypervisor.SaveMode, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.prepared = true
	if g.pausedOnly {
		return hypervisor.SaveMode{Reason: "fake hypervisor"}, nil
	}
	return hypervisor.SaveMode{Live: true}, nil
}

// DropSave implements hypervisor.Saver.
func (g *Guest) DropSave(context.Context) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.prepared = false
	return nil
}

// Prepared reports whether PrepareSave has been called and not yet followed by Save or DropSave.
func (g *Guest) Prepared() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.prepared
}

// Save implements hypervisor.Saver.
func (g *Guest) Save(_ context.Context, live bool) (hypervisor.Saved, error) {
	g.mu.Lock()
	content, err := g.memory, g.saveErr
	g.prepared = false
	g.mu.Unlock()
	if chans.IsClosed(g.done) {
		err = errors.New("guest process exited")
	}
	if err != nil {
		return hypervisor.Saved{}, err
	}
	saved := hypervisor.Saved{Memory: io.NopCloser(strings.NewReader(content)), Stopped: time.Now()}
	if live {
		g.Set(hypervisor.Status{State: hypervisor.Running})
		saved.Pause = time.Millisecond
	}
	return saved, nil
}
