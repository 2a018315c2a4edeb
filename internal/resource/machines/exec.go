package machines

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"regexp"
	"strconv"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// This file runs commands in system containers and app instances.

// ExecStream is the stream of ExecInMachine and ExecInApp.
type ExecStream = resource.Stream[argonv1.ExecInAppRequest, argonv1.ExecInAppResponse]

// ExecInMachine runs a command in a system container, until the command exits or the caller disconnects.
func (s Service) ExecInMachine(ctx context.Context, stream ExecStream) error {
	first, err := stream.Receive()
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	start := first.GetStart()
	if start.GetName() == "" || len(start.GetCommand()) == 0 || start.GetInstance() != 0 {
		return resource.Invalidf("the first message of the stream must have a machine and a command, and no instance")
	}
	if err := CheckExecOptions(catalog.KindMachine, start); err != nil {
		return err
	}
	m, here, err := findWorkload(ctx, s.Env, start.GetName(), checkExecutes)
	if err != nil {
		return err
	}
	if here {
		return ExecHere(ctx, s.Env, m, stream, start)
	}
	there, err := s.Env.Peers.Machines(m.GetAssignment().GetServerId())
	if err != nil {
		return err
	}
	return resource.ProxyStream(resource.Pin(ctx, catalog.KindMachine, m.GetMeta()), stream, first, there.ExecInMachine)
}

func checkExecutes(m *catalogv1.Machine) error {
	if record.IsContainer(m) {
		return rejectInstance(m)
	}
	return resource.Errorf(resource.ReasonUnsuitable, "%s is a virtual machine: only a system container can run commands", subject(m)).
		Suggest(resource.Remedy(resource.ActionOpenConsole, "machine", m.GetMeta().GetName()))
}

// CheckExecOptions validates the user, environment and working directory of a command.
func CheckExecOptions(kind string, start *argonv1.ExecInAppRequest_Start) error {
	is := resource.Object{Kind: kind, Name: start.GetName()}
	c := &argonv1.Container{User: start.GetUser(), WorkDir: start.GetWorkDir(), Environment: start.GetEnvironment()}
	if len(start.GetCommand()) == 0 && proto.Size(c) > 0 {
		return resource.Invalidf("%s: a user, environment or working directory needs a command", is)
	}
	if err := CheckUser(c.GetUser()); err != nil {
		return resource.Invalidf("%s: %w", is, err)
	}
	return CheckEnvironment(is, c)
}

// accountName matches the name or number of a user or group.
var accountName = regexp.MustCompile(`^\w[\w.@$-]{0,63}$`)

// CheckUser validates USER[:GROUP], in which either part may be empty.
func CheckUser(text string) error {
	user, group, _ := strings.Cut(text, ":")
	return cmp.Or(CheckAccount("user", cmp.Or(user, "0")), CheckAccount("group", cmp.Or(group, "0")))
}

// CheckAccount validates the name or the ID of a user or a group.
func CheckAccount(kind, name string) error {
	id, _ := strconv.ParseUint(name, 10, 64) // zero for a name
	if !accountName.MatchString(name) || id > math.MaxInt32 {
		return fmt.Errorf("invalid %s %.40q (want a name, or a number up to %d)", kind, name, math.MaxInt32)
	}
	return nil
}

// ExecHere runs a command in a container on this server.
func ExecHere(
	ctx context.Context, env *resource.Env, m *catalogv1.Machine, stream ExecStream, start *argonv1.ExecInAppRequest_Start,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	input, typed := io.Pipe()
	defer input.Close() // Exec closes it only if the command has started.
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
	stream ExecStream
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
