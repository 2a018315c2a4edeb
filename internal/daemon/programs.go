package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/backoff"
	"github.com/argon-cluster/argon/internal/bus"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/contract"
	"github.com/argon-cluster/argon/internal/credential"
	"github.com/argon-cluster/argon/internal/hypervisor/containers"
	"github.com/argon-cluster/argon/internal/network/dhcp"
	"github.com/argon-cluster/argon/internal/nofollow"
	"github.com/argon-cluster/argon/internal/workload/programs"
)

// serveCopy gives a copy of a program what the cluster has for it, on a socket in its container.
func (m *memberParts) serveCopy(_ context.Context, guestDir, copyID string) (containers.Service, error) {
	st := m.view.State()
	c := st.Machines.Get(copyID)
	if c.GetCopyOf() == nil {
		return containers.Service{}, fmt.Errorf("nothing is known of copy %s", copyID)
	}
	who := identify(st, c)
	dir := filepath.Join(guestDir, "argon")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return containers.Service{}, err
	}
	account := programs.Account(who.Program, c.GetSpec().GetContainer())
	sockets := map[string]func(context.Context, net.Listener) error{
		contract.SocketName: func(ctx context.Context, l net.Listener) error { return m.contract.Serve(ctx, l, who) },
		bus.SocketName:      func(ctx context.Context, l net.Listener) error { return m.messages.Serve(ctx, l, account) },
	}
	service := containers.Service{
		Dir: dir, Path: contract.Dir, Environment: who.Environment(),
		Ports: map[uint16]string{contract.LocalPort: contract.SocketName, bus.LocalPort: bus.SocketName},
	}
	if c.GetSpec().GetContainer().GetBus() {
		if err := m.giveBus(&service, sockets); err != nil {
			return containers.Service{}, err
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(m.certify(ctx, dir, c, who))
	service.End = func() { cancel(); serving.Wait() }
	for name, serve := range sockets {
		socket, err := openTo(filepath.Join(dir, name))
		if err != nil {
			service.End()
			return containers.Service{}, err
		}
		serving.Go(func() { _ = serve(ctx, socket) }) // it ends with the copy
	}
	return service, nil
}

// identify says what a copy is told about itself.
func identify(st *catalog.State, c *argonv1.Machine) contract.Copy {
	on := st.Servers.Get(c.GetAssignment().GetServerId())
	who := contract.Copy{
		ProgramID: c.GetCopyOf().GetProgramId(), Program: c.GetCopyOf().GetProgram(), Index: int(c.GetCopyOf().GetNumber()),
		Epoch: c.GetAssignment().GetEpoch(), Server: on.GetMeta().GetName(), Zone: on.GetZone(),
	}
	if g := st.Programs.Get(who.ProgramID); g != nil {
		who.Copies = len(programs.Places(st, g))
	}
	return who
}

// certify gives a copy its credentials, and returns what renews them until ctx ends. What fails is
// tried again: a copy need not wait for what it may never use.
func (m *memberParts) certify(ctx context.Context, dir string, c *argonv1.Machine, who contract.Copy) func() {
	owner := credential.Owner{Program: who.Program, Copy: who.Index}
	for _, name := range []string{who.Program, c.GetMeta().GetName()} {
		owner.Names = append(owner.Names, name)
		for _, i := range c.GetSpec().GetNetworks() {
			network := m.view.State().Networks.Get(i.GetNetworkId()).GetMeta().GetName()
			owner.Names = append(owner.Names, name+"."+network+"."+dhcp.Domain)
		}
	}
	for _, i := range c.GetSpec().GetNetworks() {
		for _, text := range i.GetAddresses() {
			if a, err := netip.ParseAddr(text); err == nil {
				owner.Addresses = append(owner.Addresses, a)
			}
		}
	}
	renew := func() (time.Time, error) {
		cluster := m.view.State().Cluster
		seed, err := authoritySeed(m.secrets, cluster)
		if err != nil {
			return time.Time{}, err
		}
		authority, err := credential.Derive(seed, cluster.GetId())
		if err != nil {
			return time.Time{}, err
		}
		return authority.Renew(dir, owner, time.Now())
	}
	again, err := renew()
	return func() {
		for failures := 0; ; again, err = renew() {
			pause := time.Until(again)
			if failures++; err == nil {
				failures = 0
			} else {
				pause = keyPauses.After(failures)
			}
			if backoff.Sleep(ctx, pause) != nil {
				return
			}
		}
	}
}

// openTo makes a socket that every process may use which finds it.
func openTo(path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) { // the last daemon's
		return nil, err
	}
	socket, err := net.Listen("unix", path)
	if err != nil {
		return nil, err
	}
	if err := nofollow.ChmodSocket(path, 0o666); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return socket, nil
}
