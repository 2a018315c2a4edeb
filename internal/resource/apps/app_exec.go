package apps

import (
	"context"
	"errors"
	"io"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

type execStream = resource.Stream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse]

// ExecInApp runs a command in an instance, until the command exits or the caller disconnects.
// Without a command, it attaches to the instance's own terminal.
func (s Service) ExecInApp(ctx context.Context, stream execStream) error {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	start := first.GetStart()
	if start.GetName() == "" {
		return resource.Invalidf("the first message of the stream must name an app")
	}
	if err := checkExecOptions(start); err != nil {
		return err
	}
	m, err := runningInstance(ctx, s.Env, start.GetName(), start.GetInstance())
	if err != nil {
		return err
	}
	if tenancy.IsBuiltIn(m.GetSpec()) && !resource.IsClusterAdmin(ctx, s.Env.CachedState(ctx)) {
		return resource.Errorf(resource.ReasonNotAllowed,
			"%s is part of Argon and has access to its server: only a cluster admin may run commands in it",
			start.GetName())
	}
	if len(m.GetSpec().GetContainer().GetDevices()) > 0 && !resource.IsClusterAdmin(ctx, s.Env.CachedState(ctx)) {
		return resource.Errorf(resource.ReasonNotAllowed,
			"app %s has devices of its server: only a cluster admin may run commands in it", start.GetName())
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
	return execHere(ctx, s.Env, m, stream, start)
}

// checkExecOptions validates the user, environment and working directory of a command.
func checkExecOptions(start *argonv1.ExecInAppRequest_Start) error {
	is := resource.Object{Kind: "app", Name: start.GetName()}
	c := &argonv1.Container{User: start.GetUser(), WorkDir: start.GetWorkDir(), Environment: start.GetEnvironment()}
	if len(start.GetCommand()) == 0 && proto.Size(c) > 0 {
		return resource.Invalidf("%s: a user, environment or working directory needs a command", is)
	}
	if err := checkUser(c.GetUser()); err != nil {
		return resource.Invalidf("%s: %w", is, err)
	}
	return machines.CheckEnvironment(is, c)
}

// runningInstance returns the app's running instance with the given number. For number 0 it returns
// any running instance, preferring a local one.
func runningInstance(ctx context.Context, env *resource.Env, app string, number uint32) (*catalogv1.Machine, error) {
	instances, err := lookupInstances(ctx, env, app, number)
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

func execHere(
	ctx context.Context, env *resource.Env, m *catalogv1.Machine, stream execStream, start *argonv1.ExecInAppRequest_Start,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	input, typed := io.Pipe()
	out := &printer{stream: stream}
	o := container.ExecOptions{
		Args: start.GetCommand(), User: start.GetUser(), WorkDir: start.GetWorkDir(), Env: start.GetEnvironment(),
		Stdin: input, Stdout: out.to(false), Stderr: out.to(true),
	}
	sizes := make(chan container.Size, 1)
	if start.GetTerminal() || len(start.GetCommand()) == 0 {
		o.Terminal = sizes
		sizes <- container.Size{Columns: uint16(start.GetColumns()), Rows: uint16(start.GetRows())}
	}
	go func() { // exits when the call ends
		for {
			msg, err := stream.Receive()
			if err != nil {
				if !errors.Is(err, io.EOF) {
					cancel()
				}
				return
			}
			if len(msg.GetInput()) > 0 {
				_, _ = typed.Write(msg.GetInput()) // fails once the command has stopped reading
			}
			if msg.GetInputEnds() {
				_ = typed.Close()
			}
			if msg.GetRows() > 0 && o.Terminal != nil {
				select {
				case sizes <- container.Size{Columns: uint16(msg.GetColumns()), Rows: uint16(msg.GetRows())}:
				case <-ctx.Done():
				}
			}
		}
	}()
	exit, err := env.Instances.Exec(ctx, m.GetMeta().GetId(), o)
	if err != nil {
		return env.GuestError(m, "a command session", err)
	}
	return out.send(&argonv1.ExecInAppResponse{Ended: true, Code: int32(exit.Code)})
}

// printer sends a command's output to the client. It is safe for concurrent use.
type printer struct {
	mu     sync.Mutex
	stream execStream
}

func (p *printer) send(r *argonv1.ExecInAppResponse) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stream.Send(r)
}

func (p *printer) to(errs bool) io.Writer {
	return writerFunc(func(data []byte) (int, error) {
		r := &argonv1.ExecInAppResponse{Output: data}
		if errs {
			r = &argonv1.ExecInAppResponse{ErrorOutput: data}
		}
		return len(data), p.send(r)
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
