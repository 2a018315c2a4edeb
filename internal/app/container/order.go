package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/argon-cluster/argon/internal/app/container/link"
)

// This file passes a shim its configuration. The configuration may contain secrets, so it is
// transferred in memory only.

// ShimConfig is the configuration that a shim receives at startup.
type Order struct {
	Spec Spec `json:"spec"`
	// SetupCommand is the setup helper's executable and arguments.
	Make []string `json:"make"`
}

// sendConfig sends a container's shim its configuration.
func (c *Container) order(ctx context.Context, o Order) error {
	return c.tell(ctx, request{Op: opOrder}, o)
}

// callWithPayload sends the shim a request, with a payload in an attached in-memory file.
func (c *Container) tell(ctx context.Context, r request, what any) error {
	f, err := link.File(what)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = c.ask(ctx, r, f)
	return err
}

// readPayload decodes a request's attached in-memory file.
func told(files []*os.File, what any) error {
	if len(files) != 1 {
		return io.ErrUnexpectedEOF
	}
	return link.Read(files[0], what)
}

// configTimeout is how long a shim waits for its configuration, which never arrives if the daemon
// has exited in the meantime.
const orderTimeout = 10 * time.Second

// awaitConfig waits for the shim's configuration.
func takeOrder(l *net.UnixListener) (Order, error) {
	if err := l.SetDeadline(time.Now().Add(orderTimeout)); err != nil {
		return Order{}, err
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return Order{}, fmt.Errorf("wait for shim configuration: %w", err)
		}
		o, err := readOrder(link.Conn{UnixConn: conn})
		_ = conn.Close()
		if err == nil {
			return o, l.SetDeadline(time.Time{})
		}
	}
}

func readOrder(l link.Conn) (o Order, err error) {
	if err := l.SetDeadline(time.Now().Add(orderTimeout)); err != nil {
		return o, err
	}
	var r request
	files, err := l.Receive(&r)
	if err != nil {
		return o, err
	}
	defer link.CloseAll(files)
	if r.Op != opOrder {
		err = errors.New("container has not been created yet")
	} else {
		err = told(files, &o)
	}
	a := answer{}
	if err != nil {
		a.Error = err.Error()
	}
	return o, errors.Join(err, l.Send(a))
}
