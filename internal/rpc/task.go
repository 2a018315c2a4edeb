package rpc

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/tasks"
)

// cancelGrace is the time that the client of a canceled task has to receive the error.
const cancelGrace = 5 * time.Second

// recordTimeout bounds how long a response waits for the records of the tasks that it names.
const recordTimeout = time.Second

// StartTasks makes the API record tasks and accept uploads until ctx is canceled. The caller must
// call stop, which ends the background work and waits for it.
func (a *API) StartTasks(ctx context.Context) (stop func()) { return a.recorder.Start(ctx) }

// permissionOfTask is like permissionFor, for a result of tasks.Procedure.
func permissionOfTask(procedure string) *argonv1.Permission {
	procedure, kind, _ := strings.Cut(procedure, "#")
	return permissionFor(procedure, &argonv1.GetResourceRequest{Kind: kind})
}

// taskInterceptor records long operations as tasks. It must run after authorization.
type taskInterceptor struct{ api *API }

// observes reports whether a call is a task. A call between servers is part of another operation.
func (i taskInterceptor) observes(ctx context.Context, procedure string) bool {
	return tasks.Observes(procedure) && resource.CallerFrom(ctx).Kind != resource.Server && i.api.local.Env() != nil
}

// observe runs a handler as a task.
func (i taskInterceptor) observe(ctx context.Context, procedure string, handle func(context.Context, tasks.Call) error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	call := i.api.recorder.Observe(ctx, i.api.local.Env(), procedure, func() {
		cancel()
		unblockTransfer(ctx)
	})
	err = errors.New("internal error") // This is the task's result if the handler panics.
	defer func() { err = call.Finish(err) }()
	return handle(ctx, call)
}

// unary runs a call that has one request and one response, as a task if the procedure is one. It returns the
// names of the tasks that continue.
func (i taskInterceptor) unary(
	ctx context.Context, procedure string, request any, run func(context.Context) (response any, _ error),
) (started []string, err error) {
	procedure = tasks.Procedure(procedure, request)
	if !i.observes(ctx, procedure) {
		_, err := run(ctx)
		return nil, err
	}
	err = i.observe(ctx, procedure, func(ctx context.Context, call tasks.Call) error {
		call.Received(request)
		response, err := run(ctx)
		if err == nil {
			call.Sent(response)
			ctx, cancel := i.api.local.Env().View.WithTimeout(ctx, recordTimeout)
			defer cancel()
			started = call.Started(ctx)
		}
		return err
	})
	return started, err
}

func (i taskInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (res connect.AnyResponse, err error) {
		started, err := i.unary(ctx, req.Spec().Procedure, req.Any(), func(ctx context.Context) (_ any, err error) {
			if res, err = next(ctx, req); err != nil {
				return nil, err
			}
			return res.Any(), nil
		})
		for _, name := range started {
			res.Header().Add(client.TaskHeader, name)
		}
		return res, err
	}
}

func (i taskInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func (i taskInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		if !i.observes(ctx, conn.Spec().Procedure) {
			return next(ctx, conn)
		}
		return i.observe(ctx, conn.Spec().Procedure, func(ctx context.Context, call tasks.Call) error {
			return next(ctx, observedStream{conn, call})
		})
	}
}

// observedStream reports the messages of a stream to its task.
type observedStream struct {
	connect.StreamingHandlerConn
	call tasks.Call
}

func (s observedStream) Receive(m any) error {
	err := s.StreamingHandlerConn.Receive(m)
	if err == nil {
		s.call.Received(m)
	}
	return err
}

func (s observedStream) Send(m any) error {
	s.call.Sent(m)
	return s.StreamingHandlerConn.Send(m)
}

type transferKey struct{}

// withTransferControl enables unblockTransfer for the requests that are tasks.
func withTransferControl(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if tasks.Observes(r.URL.Path) {
			r = r.WithContext(context.WithValue(r.Context(), transferKey{}, http.NewResponseController(w)))
		}
		h.ServeHTTP(w, r)
	})
}

// unblockTransfer ends the reads and writes that wait for a stalled client, which canceling a context
// does not. On a transport without deadlines, the call ends at its next message.
func unblockTransfer(ctx context.Context) {
	if control, ok := ctx.Value(transferKey{}).(*http.ResponseController); ok {
		_ = control.SetReadDeadline(time.Now())
		_ = control.SetWriteDeadline(time.Now().Add(cancelGrace))
	}
}
