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
type ShimConfig struct {
	Spec Spec `json:"spec"`
	// SetupCommand is the setup helper's executable and arguments.
	SetupCommand []string `json:"make"`
}

// sendConfig sends a container's shim its configuration.
func (c *Container) sendConfig(ctx context.Context, o ShimConfig) error {
	return c.callWithPayload(ctx, request{Op: opInit}, o)
}

// callWithPayload sends the shim a request, with a payload in an attached in-memory file.
func (c *Container) callWithPayload(ctx context.Context, r request, payload any) error {
	f, err := link.File(payload)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = c.call(ctx, r, f)
	return err
}

// readPayload decodes a request's attached in-memory file.
func readPayload(files []*os.File, payload any) error {
	if len(files) != 1 {
		return io.ErrUnexpectedEOF
	}
	return link.Read(files[0], payload)
}

// configTimeout is how long a shim waits for its configuration. The timeout is needed because the
// daemon may exit before it sends the configuration.
const configTimeout = 10 * time.Second

// awaitConfig waits for the shim's configuration.
func awaitConfig(l *net.UnixListener) (ShimConfig, error) {
	if err := l.SetDeadline(time.Now().Add(configTimeout)); err != nil {
		return ShimConfig{}, err
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return ShimConfig{}, fmt.Errorf("wait for shim configuration: %w", err)
		}
		o, err := readConfig(link.Conn{UnixConn: conn})
		_ = conn.Close()
		if err == nil {
			return o, l.SetDeadline(time.Time{})
		}
	}
}

func readConfig(l link.Conn) (o ShimConfig, err error) {
	if err := l.SetDeadline(time.Now().Add(configTimeout)); err != nil {
		return o, err
	}
	var r request
	files, err := l.Receive(&r)
	if err != nil {
		return o, err
	}
	defer link.CloseAll(files)
	if r.Op != opInit {
		err = errors.New("container has not been created yet")
	} else {
		err = readPayload(files, &o)
	}
	a := response{}
	if err != nil {
		a.Error = err.Error()
	}
	return o, errors.Join(err, l.Send(a))
}
