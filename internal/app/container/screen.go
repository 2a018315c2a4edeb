package container

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"github.com/argon-cluster/argon/internal/app/container/link"
)

// This file: the terminal of a container's program. What it prints there is in the log, too, and
// anybody may look and type.

// screen is such a terminal.
type screen struct {
	terminal *os.File

	mu sync.Mutex
	// watchers read what is printed; nil: there is no more.
	watchers map[*os.File]bool
}

// show takes up a program's terminal.
func (o *output) show(terminal *os.File) (*screen, error) {
	defer terminal.Close()
	own, err := pollable(terminal)
	if err != nil {
		return nil, err
	}
	s := &screen{terminal: own, watchers: map[*os.File]bool{}}
	o.reading.Go(func() {
		o.read(io.TeeReader(own, s), Stdout)
		s.end()
	})
	return s, nil
}

// watchTime is how long a watcher may keep the program waiting.
const watchTime = time.Second

// Write implements io.Writer for what is printed. Who does not read it is let go.
func (s *screen) Write(data []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.watchers {
		_ = w.SetWriteDeadline(time.Now().Add(watchTime))
		if _, err := w.Write(data); err != nil {
			delete(s.watchers, w)
			_ = w.Close()
		}
	}
	return len(data), nil
}

// end lets all watchers go: the program has ended.
func (s *screen) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for w := range s.watchers {
		_ = w.Close()
	}
	s.watchers = nil
	_ = s.terminal.Close()
}

// attach gives somebody the program's terminal.
func (k *keeper) attach(l link.Conn) error {
	s := k.screen
	if s == nil {
		return errors.New("it was started without a terminal")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.watchers == nil {
		return errors.New("its program has ended")
	}
	prints, w, err := os.Pipe()
	if err != nil {
		return err
	}
	defer prints.Close()
	s.watchers[w] = true
	return l.Send(answer{Status: k.state()}, s.terminal, prints)
}

// attach leads the program's terminal to who looks, until ctx or the program ends.
func (c *Container) attach(ctx context.Context, o ExecOptions) (Exit, error) {
	l, err := c.connect(ctx)
	if err != nil {
		return Exit{}, err
	}
	defer l.Close()
	if err := l.Send(request{Op: opAttach}); err != nil {
		return Exit{}, c.broken(ctx, err)
	}
	_, files, err := c.hear(ctx, l)
	if err != nil {
		return Exit{}, err
	}
	if len(files) != 2 {
		link.CloseAll(files)
		return Exit{}, errNoTerminal
	}
	p := newPlumbing(o)
	defer p.end()
	if err := p.terminal(files[0], files[1]); err != nil {
		return Exit{}, err
	}
	if err := p.drain(ctx); err != nil {
		return Exit{}, err
	}
	select {
	case <-c.done:
		return c.Exit()
	case <-ctx.Done():
		return Exit{}, ctx.Err()
	}
}
