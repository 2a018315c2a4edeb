package cli

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
)

// serveHandlers serves the given RPC handlers on the admin socket of a new data directory.
func serveHandlers(t *testing.T, handlers map[string]http.Handler) (dir string) {
	t.Helper()
	dir, err := os.MkdirTemp("", "argon") // short enough for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if err := os.Mkdir(filepath.Join(dir, "run"), 0o700); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("unix", client.SocketPath(dir))
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	for procedure, h := range handlers {
		mux.Handle(procedure, h)
	}
	s := &http.Server{Handler: mux, Protocols: &http.Protocols{}}
	s.Protocols.SetUnencryptedHTTP2(true)
	var serving sync.WaitGroup
	serving.Go(func() { _ = s.Serve(l) })
	t.Cleanup(func() {
		_ = s.Close()
		serving.Wait()
	})
	return dir
}

func unary[Req, Res any](res *Res, err error) http.Handler {
	return connect.NewUnaryHandlerSimple("", func(context.Context, *Req) (*Res, error) {
		return res, err
	})
}

func streamOf[Req, Res any](res *Res) http.Handler {
	return connect.NewServerStreamHandlerSimple("", func(_ context.Context, _ *Req, s *connect.ServerStream[Res]) error {
		return s.Send(res)
	})
}

func TestUntrustedTextIsEscaped(t *testing.T) {
	const hostile = "\x1b]0;title\a\u009b2J\r\b\x7fé"
	dir := serveHandlers(t, map[string]http.Handler{
		argonv1connect.EventServiceListEventsProcedure: unary[argonv1.ListEventsRequest](
			&argonv1.ListEventsResponse{Events: []*argonv1.Event{{Message: hostile + "\nforged row"}}}, nil),
		argonv1connect.ResourceServiceGetResourceProcedure: unary[argonv1.GetResourceRequest](
			&argonv1.GetResourceResponse{}, connect.NewError(connect.CodeInternal, errors.New(hostile))),
		argonv1connect.ServerServiceReadLogProcedure:     streamOf[argonv1.ReadLogRequest](&argonv1.ReadLogResponse{Lines: []string{hostile}}),
		argonv1connect.AppServiceReadAppLogProcedure:     streamOf[argonv1.ReadAppLogRequest](&argonv1.ReadAppLogResponse{Instance: 1, Line: []byte(hostile + "\x9b")}),
		argonv1connect.MachineServiceScreenshotProcedure: streamOf[argonv1.ScreenshotRequest](&argonv1.ScreenshotResponse{Data: []byte(hostile)}),
	})
	for _, command := range []string{"events", "events -o json", "events -o yaml", "volume show db", "logs", "app logs web", "app logs web -o json"} {
		r := runArgon(dir, "", strings.Fields(command)...)
		text := r.out + r.err
		if !strings.Contains(text, "title") || !strings.Contains(text, "é") || strings.ContainsAny(text, "\x1b\a\u009b\r\b\x7f") ||
			strings.ToValidUTF8(text, "") != text || strings.Contains(text, "\nforged") {
			t.Errorf("%s printed %q", command, text)
		}
	}
	var got struct{ Line string }
	if err := json.Unmarshal([]byte(runArgon(dir, "", "logs", "-o", "json").out), &got); err != nil || got.Line != hostile {
		t.Errorf("JSON has %q: %v", got.Line, err)
	}
	if r := runArgon(dir, "", "machine", "screenshot", "web", "-"); r.out != hostile {
		t.Errorf("binary output was changed: %+v", r)
	}
}
