package app

import (
	"context"
	"fmt"
	"iter"
	"net"
	"os"
	"slices"

	"github.com/argon-cluster/argon/internal/app/bus"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/app/containerdriver"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file provides the extra services that only the bus app gets.

// addBusServices mounts the Argon binary into the bus's container, and adds the sockets through
// which the bus serves the NATS accounts of its project.
func (s *Services) addBusServices(
	to *containerdriver.Service, sockets map[string]func(context.Context, net.Listener) error, project string,
) error {
	if err := mountArgon(to, bus.BinaryPath); err != nil {
		return err
	}
	to.Ports[bus.LinkPort] = bus.LinkName
	identity := s.o.View.State().ProjectIdentity(project)
	follow := func(ctx context.Context) iter.Seq[[]string] { return s.accounts(ctx, project) }
	sockets[bus.LinkName] = func(ctx context.Context, l net.Listener) error { return s.messages.ServeLinks(ctx, l, identity) }
	sockets[bus.AccountsName] = func(ctx context.Context, l net.Listener) error { return s.messages.ServeAccounts(ctx, l, follow) }
	return nil
}

// mountArgon mounts the running Argon executable at a path in a container.
func mountArgon(to *containerdriver.Service, path string) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find Argon executable: %w", err)
	}
	to.Mounts = append(to.Mounts, container.Mount{Source: self, Target: path, ReadOnly: true})
	return nil
}

// accounts yields the list of a project's NATS accounts, and yields it again whenever it changes.
func (s *Services) accounts(ctx context.Context, project string) iter.Seq[[]string] {
	return func(yield func([]string) bool) {
		feed := s.o.View.Feed()
		defer feed.Close()
		for last := []string(nil); ctx.Err() == nil; {
			changed := s.o.View.Changed()
			st, changes := feed.Take()
			if affectsApps(changes) {
				list := appplan.Accounts(st, project)
				if !slices.Equal(list, last) && !yield(list) {
					return
				}
				last = list
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}

// affectsApps reports whether the changes may include an app.
func affectsApps(c catalog.Changes) bool {
	for r := range c.Refs {
		if r.Kind == catalog.KindApp {
			return true
		}
	}
	return c.All
}
