package apps

import (
	"context"
	"errors"
	"io"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// ExecInApp runs a command in an instance, until the command exits or the caller disconnects.
// Without a command, it attaches to the instance's own terminal.
func (s Service) ExecInApp(ctx context.Context, stream machines.ExecStream) error {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	start := first.GetStart()
	if start.GetName() == "" {
		return resource.Invalidf("the first message of the stream must name an app")
	}
	if err := machines.CheckExecOptions(catalog.KindApp, start); err != nil {
		return err
	}
	m, err := runningInstance(ctx, s.Env, start.GetName(), start.GetInstance())
	if err != nil {
		return err
	}
	st := s.Env.CachedState(ctx)
	reserved := tenancy.Reserved(st, m)
	if tenancy.IsBuiltIn(m.GetSpec()) {
		reserved = "a part of Argon, which has access to its server"
	}
	if reserved != "" && !resource.IsClusterAdmin(ctx, st) {
		return resource.Errorf(resource.ReasonNotAllowed, "app %s: only a cluster admin may run commands in %s", start.GetName(), reserved)
	}
	if at := m.GetAssignment().GetServerId(); at != s.Env.ServerID {
		if resource.IsForwarded(ctx) {
			return resource.Errorf(resource.ReasonNotRunning, "%s has just moved to another server: try again",
				resource.Object{Kind: "instance", Name: m.GetMeta().GetName()})
		}
		there, err := s.Env.Peers.Apps(at)
		if err != nil {
			return err
		}
		start.Instance = m.GetInstanceOf().GetNumber()
		return resource.ProxyStream(resource.Pin(ctx, catalog.KindMachine, m.GetMeta()), stream, first, there.ExecInApp)
	}
	return machines.ExecHere(ctx, s.Env, m, stream, start)
}

// runningInstance returns the app's running instance with the given number. For number 0 it returns
// any running instance, preferring a local one.
func runningInstance(ctx context.Context, env *resource.Env, app string, number uint32) (*catalogv1.Machine, error) {
	st, err := env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	instances, err := findInstances(st, app, number)
	if err != nil {
		return nil, err
	}
	var found *catalogv1.Machine
	for _, m := range instances {
		if record.HasGuest(m) && (found == nil || m.GetAssignment().GetServerId() == env.ServerID) {
			found = m
		}
	}
	if found == nil {
		return nil, resource.Errorf(resource.ReasonNotRunning, "%s: no instance is running", resource.Object{Kind: "app", Name: app}).
			Suggest(resource.Remedy(resource.ActionShow, "app", app))
	}
	return found, nil
}
