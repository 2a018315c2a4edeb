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
		Connect: func(g hypervisor.Guest, _ string) (net.Conn, error) { return &Line{To: g.(*Guest)}, nil },
	}
}

func TestConformance(t *testing.T) { hypervisortest.Run(t, options(&Hypervisor{})) }

func TestPlainConforms(t *testing.T) { hypervisortest.Run(t, options(Plain{&Hypervisor{}})) }

// Each of these types violates the interface in one way.
type (
	careless struct{ *Hypervisor }
	forgets  struct{ *Hypervisor }
	// brokenGuests wraps every guest with a faulty implementation.
	wrong struct {
		Plain
		make func(hypervisor.Guest) hypervisor.Guest
	}
	restless struct{ hypervisor.Guest }
	immortal struct{ hypervisor.Guest }
)

func (h careless) Start(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	s.Disks[0].Kind, s.Networks = hypervisor.NBD, nil
	return h.Hypervisor.Start(ctx, s)
}

func (forgets) Adopt(context.Context, string) (hypervisor.Guest, error) { return nil, os.ErrNotExist }

func (h wrong) Start(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	g, err := h.Plain.Start(ctx, s)
	return h.make(g), err
}

func (h wrong) Adopt(ctx context.Context, id string) (hypervisor.Guest, error) {
	g, err := h.Plain.Adopt(ctx, id)
	if err != nil {
		return nil, err
	}
	return h.make(g), nil
}

func (restless) Pause(context.Context) error { return nil }
func (immortal) Kill(context.Context) error  { return nil }

// failureRecorder records the message of a fatal test failure.
type failure struct {
	testing.TB
	said string
}

func (f *failure) Fatalf(format string, args ...any) {
	f.said = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// The conformance suite detects a faulty driver.
func TestNonconformance(t *testing.T) {
	for said, h := range map[string]hypervisor.Hypervisor{
		"a disk of kind RBD":  careless{&Hypervisor{}},
		"file does not exist": forgets{&Hypervisor{}},
		"want {State:paused":  wrong{Plain{&Hypervisor{}}, func(g hypervisor.Guest) hypervisor.Guest { return restless{g} }},
		"is not gone":         wrong{Plain{&Hypervisor{}}, func(g hypervisor.Guest) hypervisor.Guest { return immortal{g} }},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := &failure{TB: t}
			var wg sync.WaitGroup
			wg.Go(func() { hypervisortest.Run(f, options(h)) })
			wg.Wait()
			if !strings.Contains(f.said, said) {
				t.Errorf("failure message = %q, want %q", f.said, said)
			}
		})
	}
}
