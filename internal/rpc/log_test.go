package rpc

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"testing"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource"
)

func (w *fixture) log(req *argonv1.ReadLogRequest) ([]string, error) {
	w.t.Helper()
	stream, err := w.servers.ReadLog(w.t.Context(), req)
	w.must(err)
	defer stream.Close()
	var lines []string
	for stream.Receive() {
		lines = append(lines, stream.Msg().GetLines()...)
	}
	return lines, stream.Err()
}

// writeLog creates a server log with the given lines.
func (l *fakeLocal) writeLog(t *testing.T, lines ...string) {
	l.logs = t.TempDir()
	out := logfile.New(l.logs, io.Discard)
	for _, line := range lines {
		fmt.Fprintln(out, line)
	}
	out.Close()
}

// ReadLog returns the receiving server's log, or forwards the request to the named server.
func TestReadLog(t *testing.T) {
	w := newFixture(t)
	there := *w.env
	there.ServerID = "B"
	b := &fixture{t: t, local: &fakeLocal{env: &there}}
	b.serve(asServer(New(b.local, w.env.Log).Handler(), resource.Caller{Kind: resource.Server, ID: "A", Serial: "1"}))
	w.setPeers(onePeer{"B", b.listener})
	w.local.writeLog(t, "a0", "a1", "a2")
	b.local.writeLog(t, "b0", "b1", "b2")
	for _, c := range []struct {
		server string
		want   []string
	}{{"", []string{"a1", "a2"}}, {"a", []string{"a1", "a2"}}, {"b", []string{"b1", "b2"}}} {
		if got, err := w.log(&argonv1.ReadLogRequest{Lines: 2, Server: c.server}); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%q: %q, %v", c.server, got, err)
		}
	}
	_, err := w.log(&argonv1.ReadLogRequest{Server: "z"})
	wantError(t, err, connect.CodeNotFound, "[LIST server]")
	there.ServerID = "C" // a forwarded request is never forwarded again
	_, err = w.log(&argonv1.ReadLogRequest{Server: "b"})
	wantError(t, err, connect.CodeFailedPrecondition, "server b was forwarded to the wrong server")
	w.setPeers(noPeer{})
	_, err = w.log(&argonv1.ReadLogRequest{Server: "b"})
	wantError(t, err, connect.CodeUnavailable, "server b is not responding (connection refused): read its log on that server")
}

// noPeer simulates an unreachable server.
type noPeer struct{}

func (noPeer) API(string) (*url.URL, http.RoundTripper, error) {
	return nil, nil, connect.NewError(connect.CodeUnavailable, errors.New("connection refused"))
}
