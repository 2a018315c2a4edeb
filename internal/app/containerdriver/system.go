package containerdriver

import (
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"slices"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/container/rootfs"
	"github.com/argon-cluster/argon/internal/hypervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/serial"
)

// This file adapts the driver to system containers, which are machines rather than app instances.

// systemSpecOf converts a system container's spec. The first disk is the root volume.
func systemSpecOf(s hypervisor.Spec) container.Spec {
	is := specOf(s, rootfs.Tree{}, Service{})
	if len(is.Args) == 0 {
		is.Args = []string{"/sbin/init"}
	}
	// Init systems and distributions adapt to a container only if they know the value.
	is.Env, is.Terminal = append([]string{"container=lxc"}, is.Env...), true
	if len(s.Disks) > 0 {
		is.Mounts = slices.Insert(is.Mounts, 0, container.Mount{Source: s.Disks[0].Socket, Target: "/", NoCopy: true})
	}
	is.Files = nil
	if s.Container.OwnNetworkConfig {
		return is
	}
	is.Files = append(is.Files, container.SystemFile("/etc/hostname", s.Name+"\n"))
	if n := resolvingNetwork(s); n.Resolver.IsValid() {
		is.Files = append(is.Files, container.SystemFile("/etc/resolv.conf", resolvConf(is.DNS, n)))
	}
	return is
}

// startSystem starts a system container.
func (h *Hypervisor) startSystem(ctx context.Context, s hypervisor.Spec) (hypervisor.Guest, error) {
	if s.Container.OwnNetworkConfig {
		s.Networks = slices.Clone(s.Networks)
		for i := range s.Networks {
			s.Networks[i].Addresses, s.Networks[i].Gateways = nil, nil
		}
	}
	// The log also tells Adopt that the guest is a system container.
	if err := os.WriteFile(serial.LogPath(h.opts.Dir(s.ID)), nil, 0o600); err != nil {
		return nil, err
	}
	return h.start(ctx, systemSpecOf(s), s.Networks, Service{Stop: func() {}})
}

// isSystem reports whether a guest is a system container.
func (h *Hypervisor) isSystem(guestID string) bool {
	_, err := os.Stat(serial.LogPath(h.opts.Dir(guestID)))
	return err == nil
}

// newConsole returns the console of a system container. The first connection is made at once, so that a container
// that has not started yet loses no output.
func (h *Hypervisor) newConsole(ctx context.Context, c *container.Container) *serial.Console {
	dir := h.opts.Dir(c.ID())
	first, _ := attachLogged(ctx, c, dir) // The console retries.
	return serial.New(dir, func(ctx context.Context, _ string) (port serial.Port, err error) {
		if port, first = first, nil; port == nil {
			port, err = attachLogged(ctx, c, dir)
		}
		return port, err
	}, h.opts.Log)
}

// loggedTerminal appends the output of a terminal to a log, as a hypervisor does for a serial port.
type loggedTerminal struct {
	*container.Terminal
	log *os.File
}

func attachLogged(ctx context.Context, c *container.Container, dir string) (serial.Port, error) {
	log, err := os.OpenFile(serial.LogPath(dir), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return nil, err
	}
	t, err := c.Attach(ctx)
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return loggedTerminal{t, log}, nil
}

func (t loggedTerminal) Read(p []byte) (int, error) {
	n, err := t.Terminal.Read(p)
	_, _ = t.log.Write(p[:n]) // A full disk must not block the console.
	return n, err
}

func (t loggedTerminal) Close() error { return cmp.Or(t.Terminal.Close(), t.log.Close()) }

// Console implements hypervisor.Guest.
func (g *guest) Console(context.Context) (io.ReadWriteCloser, error) {
	if g.console == nil {
		return nil, hypervisor.ErrUnsupported
	}
	return g.console.Open()
}

// finalStatus returns the status of a system container that its init system has ended.
func (g *guest) finalStatus() (_ hypervisor.Status, ok bool) {
	switch exit, err := g.Exit(); {
	case err != nil || g.console == nil:
	case exit.PoweredOff():
		return hypervisor.Status{State: hypervisor.ShutDown}, true
	case exit.Rebooted():
		return hypervisor.Status{State: hypervisor.ShutDown, Reason: hypervisor.ByReboot}, true
	}
	return hypervisor.Status{}, false
}
