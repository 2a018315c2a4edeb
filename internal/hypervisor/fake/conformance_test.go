package fake

import (
	"context"
	"fmt"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/hypervisortest"
)

func options(h hypervisor.Hypervisor) hypervisortest.Options {
	return hypervisortest.Options{
		Open:    func() (hypervisor.Hypervisor, func()) { return h, func() {} },
		Spec:    func(id string) hypervisor.Spec { return hypervisor.Spec{ID: id, Disks: make([]hypervisor.Disk, 1)} },
		Connect: func(g hypervisor.Guest, _ string) (net.Conn, error) { return &MigrationConn{To: g.(*Guest)}, nil },
	}
}

func TestConformance(t *testing.T) { hypervisortest.Run(t, options(&Hypervisor{})) }

func TestPlainConforms(t *testing.T) { hypervisortest.Run(t, options(Plain{&Hypervisor{}})) }

// Each of these types deliberately violates the contract of the hypervisor interfaces in one way.
type (
	ignoresCapabilities struct{ *Hypervisor }
	neverAdopts         struct{ *Hypervisor }
	// brokenGuests wraps every guest with a faulty implementation.
	brokenGuests struct {
		Plain
		wrap func(hypervisor.Guest) hypervisor.Guest
	}
	ignoresPause struct{ hypervisor.Guest }
	ignoresKill  struct{ hypervisor.Guest }
)

func (h ignoresCapabilities) Start(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	s.Disks[0].Kind, s.Networks = hypervisor.NBD, nil
	return h.Hypervisor.Start(ctx, s)
}

func (neverAdopts) Adopt(context.Context, string) (hypervisor.Guest, error) {
	return nil, os.ErrNotExist
}

func (h brokenGuests) Start(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	g, err := h.Plain.Start(ctx, s)
	return h.wrap(g), err
}

func (h brokenGuests) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	g, err := h.Plain.Adopt(ctx, id)
	if err != nil {
		return nil, err
	}
	return h.wrap(g), nil
}

func (ignoresPause) Pause(context.Context) error { return nil }
func (ignoresKill) Kill(context.Context) error   { return nil }

// failureRecorder records the message of a fatal test failure.
type failureRecorder struct {
	testing.TB
	message string
}

func (f *failureRecorder) Fatalf(format string, args ...any) {
	f.message = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// The conformance suite detects a faulty driver.
func TestNonconformance(t *testing.T) {
	for said, h := range map[string]hypervisor.Hypervisor{
		"a disk of kind RBD":  ignoresCapabilities{&Hypervisor{}},
		"file does not exist": neverAdopts{&Hypervisor{}},
		"want {State:paused":  brokenGuests{Plain{&Hypervisor{}}, func(g hypervisor.Guest) hypervisor.Guest { return ignoresPause{g} }},
		"did not exit":        brokenGuests{Plain{&Hypervisor{}}, func(g hypervisor.Guest) hypervisor.Guest { return ignoresKill{g} }},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &failureRecorder{TB: t}
			var wg sync.WaitGroup
			wg.Go(func() { hypervisortest.Run(f, options(h)) })
			wg.Wait()
			if !strings.Contains(f.message, said) {
				t.Errorf("failure message = %q, want %q", f.message, said)
			}
		})
	}
}
