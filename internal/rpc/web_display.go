package rpc

import (
	"context"
	"io"
	"net/http"

	"connectrpc.com/connect"
	"github.com/coder/websocket"

	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/internal/control/ops/machineops"
)

// maxFrame bounds what a browser sends at once; a viewer sends keys.
const maxFrame = 1 << 20

// webDisplay is Display for browsers: a WebSocket of binary messages, as noVNC
// speaks it. Who may call it is who may call Display; a page of another origin
// may not.
func (a *API) webDisplay(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	screen, err := a.webScreen(ctx, r)
	if err != nil {
		a.refuseWeb(w, r, err)
		return
	}
	defer screen.Close()
	socket, err := websocket.Accept(w, r, &websocket.AcceptOptions{Subprotocols: []string{"binary"}})
	if err != nil {
		return // it has been answered
	}
	socket.SetReadLimit(maxFrame)
	err = machineops.Pipe(ctx, screen, nil, func() ([]byte, error) {
		_, data, err := socket.Read(ctx)
		if err != nil {
			_ = screen.Close() // the viewer is gone
		}
		return data, err
	}, func(data []byte) error {
		return socket.Write(ctx, websocket.MessageBinary, data)
	})
	if err == nil {
		_ = socket.Close(websocket.StatusNormalClosure, "the machine's screen is closed")
	}
	_ = socket.CloseNow()
}

func (a *API) webScreen(ctx context.Context, r *http.Request) (io.ReadWriteCloser, error) {
	if err := a.authorize(ctx, argonv1connect.MachineServiceDisplayProcedure); err != nil {
		return nil, err
	}
	p, err := a.parts()
	if err != nil {
		return nil, err
	}
	return machineops.OpenDisplay(ctx, p, r.URL.Query().Get("machine"))
}

// webStatus is the status that browsers know for a code.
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
