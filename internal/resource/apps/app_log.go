package apps

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/host/panics"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// ReadAppLog streams the output of an app's instances in chronological order. Each log is stored on
// the server where the instance runs or last ran.
func (s Service) ReadAppLog(ctx context.Context, req *argonv1.ReadAppLogRequest, stream resource.Sender[argonv1.ReadAppLogResponse]) error {
	copies, err := s.logSources(ctx, req)
	if err != nil {
		return err
	}
	if resource.IsForwarded(ctx) {
		for _, m := range copies {
			if err := readLocalInstanceLog(ctx, s.Env, m, req, stream.Send); err != nil {
				return err
			}
		}
		return nil
	}
	if req.GetFollow() {
		if req.GetBookmark() {
			if err := stream.Send(&argonv1.ReadAppLogResponse{}); err != nil {
				return err
			}
		}
		return followInstances(ctx, s.Env, req, copies, stream.Send)
	}
	var logs []logReader
	for _, m := range copies {
		logs = append(logs, func(ctx context.Context, send func(*argonv1.ReadAppLogResponse) error) error {
			err := readInstanceLog(ctx, s.Env, m, logServerID(m), instanceLogRequest(req, m), send)
			if missing := logUnavailableError(""); errors.As(err, &missing) {
				return send(missing.response(m))
			}
			return err
		})
	}
	return mergeLogs(ctx, logs, stream.Send)
}

// logSources returns the instances whose logs a request selects. They include the instance that made an
// update fail, even if a rollback has moved or removed that instance.
func (s Service) logSources(ctx context.Context, req *argonv1.ReadAppLogRequest) ([]*catalogv1.Machine, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	instances, err := findInstances(st, req.GetName(), req.GetInstance())
	failed := catalog.Named(&st.Apps, req.GetName()).GetFailedUpdate()
	number, serverID := failed.GetInstance(), failed.GetServerId()
	// Servers request logs from each other by instance number, so a current instance takes precedence.
	current := func(m *catalogv1.Machine) bool {
		return m.GetInstanceOf().GetNumber() == number && logServerID(m) == serverID
	}
	if serverID == "" || cmp.Or(req.GetInstance(), number) != number || slices.ContainsFunc(instances, current) {
		return instances, err
	}
	former := &catalogv1.Machine{
		Meta: &argonv1.Meta{Id: failed.GetInstanceId()}, InstanceOf: &argonv1.InstanceOf{Number: number},
		Assignment: &catalogv1.Assignment{LastServerId: serverID},
	}
	switch {
	case !resource.IsForwarded(ctx):
		return append(instances, former), nil
	case serverID == s.Env.ServerID:
		return []*catalogv1.Machine{former}, nil
	}
	return instances, err
}

// findInstances returns an app's instances, or only the one with the given number if it is not zero.
func findInstances(st *catalog.State, app string, number uint32) ([]*catalogv1.Machine, error) {
	var copies []*catalogv1.Machine
	if found, ok := resource.ByName(&st.Apps, app); ok {
		copies = slices.Collect(st.InstancesOf(found.GetMeta().GetId()))
	} else {
		for m := range st.Machines.InProject() {
			if m.GetInstanceOf().GetApp() == app { // this server's view may lack the app and hold only its local instances
				copies = append(copies, m)
			}
		}
		if len(copies) == 0 {
			return nil, resource.NotFound("app", app)
		}
	}
	if number != 0 {
		copies = slices.DeleteFunc(copies, func(m *catalogv1.Machine) bool { return m.GetInstanceOf().GetNumber() != number })
		if len(copies) == 0 {
			return nil, resource.Errorf(resource.ReasonNotFound, "%s has no instance %d", resource.Object{Kind: "app", Name: app}, number).
				Suggest(resource.Remedy(resource.ActionShow, "app", app))
		}
	}
	return copies, nil
}

// instanceLogRequest returns the request for one instance's log. If req has a start time for that
// instance in InstanceSince, the log is read from that time.
func instanceLogRequest(req *argonv1.ReadAppLogRequest, m *catalogv1.Machine) *argonv1.ReadAppLogRequest {
	one := proto.CloneOf(req)
	if since := one.GetInstanceSince()[m.GetInstanceOf().GetNumber()]; since != nil {
		one.Since = since
	}
	one.InstanceSince, one.Bookmark = nil, false
	return one
}

// logServerID returns the server that has the most recent part of an instance's log, or "" if the
// instance has never run.
func logServerID(m *catalogv1.Machine) string {
	return cmp.Or(m.GetAssignment().GetServerId(), m.GetAssignment().GetLastServerId())
}

// logUnavailableError explains why a log cannot be read at the moment.
type logUnavailableError string

func (n logUnavailableError) Error() string { return string(n) }

func (n logUnavailableError) response(m *catalogv1.Machine) *argonv1.ReadAppLogResponse {
	return &argonv1.ReadAppLogResponse{Instance: m.GetInstanceOf().GetNumber(), Missing: string(n)}
}

// readInstanceLog reads an instance's log from the server with the given ID. It returns a
// logUnavailableError if that server cannot provide the log.
func readInstanceLog(
	ctx context.Context, env *resource.Env, m *catalogv1.Machine, at string, req *argonv1.ReadAppLogRequest,
	send func(*argonv1.ReadAppLogResponse) error,
) error {
	release, err := resource.BudgetOf(ctx).ReserveSource()
	if err != nil {
		return err
	}
	defer release()
	st := env.View.State()
	switch {
	case at == "":
		return nil
	case at == env.ServerID:
		return readLocalInstanceLog(ctx, env, m, req, send)
	case st.Servers.Get(at) == nil:
		return logUnavailableError("its server was removed along with the log file")
	case !placement.Alive(st, at):
		return logUnavailableError(fmt.Sprintf("its server %s is down", resource.ServerName(st, at)))
	}
	there, err := env.Peers.Apps(at)
	if err != nil {
		return err
	}
	one := proto.CloneOf(req)
	one.Instance = m.GetInstanceOf().GetNumber()
	stream, err := there.ReadAppLog(resource.WithBudget(ctx, nil), one) // No budget would cover the instances of a large app.
	if err != nil {
		return err
	}
	defer stream.Close()
	for stream.Receive() {
		stream.Msg().Instance = one.GetInstance() // A confined server could name another.
		if err := send(stream.Msg()); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil && ctx.Err() == nil {
		return logUnavailableError(fmt.Sprintf("server %s is not responding: %v", resource.ServerName(st, at), err))
	}
	return nil
}

func readLocalInstanceLog(
	ctx context.Context, env *resource.Env, m *catalogv1.Machine, req *argonv1.ReadAppLogRequest,
	send func(*argonv1.ReadAppLogResponse) error,
) error {
	q := logfile.Query{Lines: int(req.GetLines()), Follow: req.GetFollow()}
	if req.GetSince() != nil {
		q.Since = req.GetSince().AsTime()
	}
	err := env.Instances.ReadLog(ctx, m.GetMeta().GetId(), q, func(l container.Line) error {
		return send(&argonv1.ReadAppLogResponse{
			Instance: m.GetInstanceOf().GetNumber(), Time: timestamppb.New(l.Time), Line: []byte(l.Text),
			ErrorStream: l.Stream != container.Stdout,
		})
	})
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// logReader passes the lines of one log to send, which may keep them.
type logReader func(ctx context.Context, send func(*argonv1.ReadAppLogResponse) error) error

// logHead is the next line of a log, and the source of the lines after it.
type logHead struct {
	line *argonv1.ReadAppLogResponse
	rest <-chan *argonv1.ReadAppLogResponse
}

// mergeLogs sends the lines of several logs in chronological order. It holds at most two lines of each log, because a
// confined server can send a log that never ends.
func mergeLogs(ctx context.Context, logs []logReader, send func(*argonv1.ReadAppLogResponse) error) error {
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var sources []chan *argonv1.ReadAppLogResponse
	for _, read := range logs {
		lines := make(chan *argonv1.ReadAppLogResponse)
		sources = append(sources, lines)
		reading.Go(func() {
			defer close(lines)
			if err := panics.Catch(func() error { return read.pipe(ctx, lines) }); err != nil {
				cancel(err)
			}
		})
	}
	var heads []logHead
	for _, lines := range sources {
		heads = insertNextLine(heads, lines)
	}
	for len(heads) > 0 && ctx.Err() == nil {
		if err := send(heads[0].line); err != nil {
			return err
		}
		heads = insertNextLine(heads[1:], heads[0].rest)
	}
	return context.Cause(ctx)
}

// pipe reads the log into a channel.
func (read logReader) pipe(ctx context.Context, lines chan<- *argonv1.ReadAppLogResponse) error {
	return read(ctx, func(l *argonv1.ReadAppLogResponse) error {
		select {
		case lines <- l:
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
}

// insertNextLine waits for a log's next line, and inserts it into heads, which is sorted by time. A line precedes others
// with the same time, so that the lines of one write stay together.
func insertNextLine(heads []logHead, lines <-chan *argonv1.ReadAppLogResponse) []logHead {
	line, ok := <-lines
	if !ok {
		return heads
	}
	at, _ := slices.BinarySearchFunc(heads, line.GetTime().AsTime(), func(h logHead, t time.Time) int {
		return h.line.GetTime().AsTime().Compare(t)
	})
	return slices.Insert(heads, at, logHead{line, lines})
}
