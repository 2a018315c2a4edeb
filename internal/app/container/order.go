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

// This file: what a keeper is told. It may have secrets, so it goes from one process's memory
// to the other's.

// Order is what a keeper is told.
type Order struct {
	Spec Spec `json:"spec"`
	// Make is the program that makes the container, and its arguments.
	Make []string `json:"make"`
}

// order tells a container's keeper what to do.
func (c *Container) order(ctx context.Context, o Order) error {
	return c.tell(ctx, request{Op: opOrder}, o)
}

// tell asks the keeper for something, with what else there is to say in a file of memory.
func (c *Container) tell(ctx context.Context, r request, what any) error {
	f, err := link.File(what)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = c.ask(ctx, r, f)
	return err
}

// told reads what came in a file of memory.
func told(files []*os.File, what any) error {
	if len(files) != 1 {
		return io.ErrUnexpectedEOF
	}
	return link.Read(files[0], what)
}

// orderTimeout is how long a keeper waits for its order: a daemon that has ended meanwhile
// sends none any more.
const orderTimeout = 10 * time.Second

// takeOrder waits for it.
func takeOrder(l *net.UnixListener) (Order, error) {
	if err := l.SetDeadline(time.Now().Add(orderTimeout)); err != nil {
		return Order{}, err
	}
	for {
		conn, err := l.AcceptUnix()
		if err != nil {
			return Order{}, fmt.Errorf("waiting for an order: %w", err)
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
		err = errors.New("the container is not there yet")
	} else {
		err = told(files, &o)
	}
	a := answer{}
	if err != nil {
		a.Error = err.Error()
	}
	return o, errors.Join(err, l.Send(a))
}
