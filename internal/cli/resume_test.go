package cli

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
)

// reloading returns an RPC handler that simulates a daemon reload. On the first call, the handler
// sends the responses in the "before" list and then breaks the stream. The second call fails as
// unavailable. On the third call, the handler sends the result of the "resume" function, and then a
// permanent error that ends the command.
func reloading[Req, Res any](before []*Res, resume func(*Req) *Res) http.Handler {
	var calls atomic.Int32
	return connect.NewServerStreamHandlerSimple("", func(_ context.Context, r *Req, s *connect.ServerStream[Res]) error {
		switch calls.Add(1) {
		case 1:
			for _, res := range before {
				_ = s.Send(res)
			}
			return connect.NewError(connect.CodeCanceled, context.Canceled)
		case 2:
			return connect.NewError(connect.CodeUnavailable, errors.New("still starting"))
		}
		_ = s.Send(resume(r))
		return connect.NewError(connect.CodePermissionDenied, errors.New("the end"))
	})
}

func TestFollowingResumes(t *testing.T) {
	printed := timestamppb.New(time.Unix(100, 0))
	second := func(resumed bool) string { return map[bool]string{true: "second", false: "wrong position"}[resumed] }
	dir := serveHandlers(t, map[string]http.Handler{
		argonv1connect.EventServiceWatchEventsProcedure: reloading(
			[]*argonv1.WatchEventsResponse{{Cursor: "0"}, {Cursor: "1", Event: &argonv1.Event{Message: "first"}}},
			func(r *argonv1.WatchEventsRequest) *argonv1.WatchEventsResponse {
				return &argonv1.WatchEventsResponse{Cursor: "2", Event: &argonv1.Event{Message: second(r.GetCursor() == "1" && r.GetBacklog() == 0)}}
			}),
		argonv1connect.ServerServiceReadLogProcedure: reloading(
			[]*argonv1.ReadLogResponse{{Cursor: "0"}, {Cursor: "1", Lines: []string{"first"}}},
			func(r *argonv1.ReadLogRequest) *argonv1.ReadLogResponse {
				return &argonv1.ReadLogResponse{Cursor: "2", Lines: []string{second(r.GetCursor() == "1" && r.GetLines() == 0)}}
			}),
		argonv1connect.AppServiceReadAppLogProcedure: reloading(
			[]*argonv1.ReadAppLogResponse{{}, {Instance: 2, Time: printed, Line: []byte("first")}},
			func(r *argonv1.ReadAppLogRequest) *argonv1.ReadAppLogResponse {
				resumed := r.GetInstanceSince()[2].AsTime().Equal(time.Unix(100, 1)) && r.GetLines() == 0
				return &argonv1.ReadAppLogResponse{Instance: 2, Line: []byte(second(resumed))}
			}),
	})
	for command, lines := range map[string]int{"events -f": 3, "logs -f": 2, "app logs web -f": 2} {
		r := runArgon(dir, "", strings.Fields(command)...)
		if strings.Count(r.out, "first") != 1 || !strings.HasSuffix(r.out, "second\n") || strings.Count(r.out, "\n") != lines || r.err != "argon: the end\n" {
			t.Errorf("%s: %+v", command, r)
		}
	}
}
