package rpc

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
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
