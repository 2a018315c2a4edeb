package rpc

import (
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
)

func TestWebSocketCallWithUnreadInputEndsWithItsClient(t *testing.T) {
	ended := make(chan struct{})
	ignoreInput := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		<-r.Context().Done()
		close(ended)
	})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveWebSocket(w, r, ignoreInput) }))
	defer server.Close()
	socket, _, err := websocket.Dial(t.Context(), server.URL+webSocketPrefix+argonv1connect.MachineServiceImportMachineProcedure, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := socket.Write(t.Context(), websocket.MessageBinary, []byte("unread")); err != nil {
		t.Fatal(err)
	}
	_ = socket.CloseNow()
	select {
	case <-ended:
	case <-time.After(12 * probeInterval):
		t.Error("the call has outlived its client")
	}
}

// The revocation of a credential and the cancellation of a task rely on deadlines.
func TestDeadlinesEndABlockedWebSocketCall(t *testing.T) {
	ended := make(chan struct{})
	blocked := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer close(ended)
		control := http.NewResponseController(w)
		if err := errors.Join(control.SetReadDeadline(time.Now()), control.SetWriteDeadline(time.Now())); err != nil {
			t.Error(err)
			return
		}
		if _, err := io.ReadAll(r.Body); err == nil {
			t.Error("the body ended without an error")
		}
		for err := error(nil); err == nil; { // The client reads nothing.
			_, err = w.Write(make([]byte, 1<<20))
		}
	})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveWebSocket(w, r, blocked) }))
	defer server.Close()
	socket, _, err := websocket.Dial(t.Context(), server.URL+webSocketPrefix+argonv1connect.MachineServiceImportMachineProcedure, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer socket.CloseNow()
	select {
	case <-ended:
	case <-time.After(time.Minute):
		t.Error("the call is still blocked")
	}
}

func TestWebSocketCallCountsTowardItsCertificate(t *testing.T) {
	const limit = 1 << 20
	ended := make(chan error, 1)
	hoard := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, err := io.ReadFull(r.Body, make([]byte, 2*limit))
		ended <- err
	})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveWebSocket(w, r, hoard) }))
	(&peerlimit.HTTP{
		Limits: peerlimit.Limits{Connections: 1, Requests: 2, Bytes: limit}, BodyCost: func(n int) int { return n },
		Limited: func(tls.ConnectionState, http.Header) (string, bool) { return "user", true },
	}).Apply(server.Config)
	server.StartTLS()
	defer server.Close()
	at := server.URL + webSocketPrefix + argonv1connect.MachineServiceImportMachineProcedure
	socket, _, err := websocket.Dial(t.Context(), at, &websocket.DialOptions{HTTPClient: server.Client()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = socket.CloseNow() }()
	_ = socket.Write(t.Context(), websocket.MessageBinary, make([]byte, 2*limit)) // The call may end first.
	if err := <-ended; !errors.Is(err, peerlimit.ErrExceeded) {
		t.Errorf("reading twice the limit ended with %v, want %v", err, peerlimit.ErrExceeded)
	}
}
