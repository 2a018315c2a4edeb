package rpc

import (
	"context"
	"io"
	"net/http"

	"connectrpc.com/connect"
	"github.com/coder/websocket"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/resource/machines"
)

// inputBufferBytes is how much input is read from the browser at once. A viewer sends only input events.
const inputBufferBytes = 4 << 10

// webDisplay serves a machine's display to browsers over a WebSocket with binary messages, as noVNC
// expects. It requires the same permission as the Display RPC, and rejects cross-origin requests.
func (a *API) webDisplay(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	c := a.begin(ctx, procedureAt(vncPath), &argonv1.DisplayRequest{Name: r.URL.Query().Get("machine")})
	screen, err := a.webScreen(ctx, r)
	c.err = err
	defer a.audit(ctx, c)
	if err != nil {
		a.writeHTTPError(w, r, err)
		return
	}
	defer screen.Close()
	a.audit(ctx, c.opening())
	socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"binary"}})
	if err != nil {
		return // Accept has already written the response.
	}
	input, buffer := websocket.NetConn(ctx, socket, websocket.MessageBinary), make([]byte, inputBufferBytes)
	err = machines.Pipe(ctx, screen, nil, func() ([]byte, error) {
		n, err := input.Read(buffer)
		if err != nil {
			_ = screen.Close() // The viewer has disconnected.
		}
		return buffer[:n], err
	}, func(data []byte) error {
		return socket.Write(ctx, websocket.MessageBinary, data)
	})
	if err == nil {
		_ = socket.Close(websocket.StatusNormalClosure, "machine display closed")
	}
	_ = socket.CloseNow()
}

func (a *API) webScreen(ctx context.Context, r *http.Request) (io.ReadWriteCloser, error) {
	if err := a.authorize(ctx, argonv1connect.MachineServiceDisplayProcedure); err != nil {
		return nil, err
	}
	env, err := a.env()
	if err != nil {
		return nil, err
	}
	return machines.OpenDisplay(ctx, env, r.URL.Query().Get("machine"))
}

// webStatus maps a Connect code to an HTTP status.
func webStatus(c connect.Code) int {
	switch c {
	case connect.CodeUnauthenticated:
		return http.StatusUnauthorized
	case connect.CodePermissionDenied:
		return http.StatusForbidden
	case connect.CodeNotFound:
		return http.StatusNotFound
	case connect.CodeFailedPrecondition:
		return http.StatusConflict
	case connect.CodeUnavailable:
		return http.StatusServiceUnavailable
	}
	return http.StatusInternalServerError
}
