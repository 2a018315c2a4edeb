package mirror_test

import (
	"errors"
	"testing"

	"github.com/argon-cluster/argon/internal/volume/mirror"
	"github.com/argon-cluster/argon/internal/volume/wire"
)

// stuckSession is a local session whose writes block until resume is closed.
type stuckSession struct {
	mirror.Session
	started, hangs, resume chan struct{}
}

func (c stuckSession) Do(*wire.Message) (wire.Info, error) {
	close(c.started)
	<-c.resume
	return wire.Info{}, nil
}

func (c stuckSession) Hangs() <-chan struct{} { return c.hangs }

func (c stuckSession) Close(bool) error { return nil }

// A hung disk blocks neither the writer nor Close. It only retains the buffer.
func TestLocalDiskHangs(t *testing.T) {
	c := stuckSession{started: make(chan struct{}), hangs: make(chan struct{}), resume: make(chan struct{})}
	l := mirror.NewLocalLink(c)
	written := make(chan error, 1)
	l.Send(&mirror.Message{Message: wire.Message{Verb: wire.Write, Data: make([]byte, 4096), Len: 4096}, Done: func(_ wire.Info, err error) { written <- err }}, false)
	<-c.started
	close(c.hangs)
	<-l.Done()
	if free := l.Close(false); free {
		t.Error("Close reported the buffer as free")
	}
	late := make(chan error, 1)
	l.Send(&mirror.Message{Message: wire.Message{Verb: wire.Flush}, Done: func(_ wire.Info, err error) { late <- err }}, true)
	if err := <-late; !errors.Is(err, wire.ErrSessionOver) {
		t.Errorf("message after Close: got %v, want ErrSessionOver", err)
	}
	close(c.resume)
	if err := <-written; err != nil {
		t.Error(err)
	}
}
