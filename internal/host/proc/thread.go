package proc

import "runtime"

// Thread is a dedicated OS thread from which all child processes are forked. The kernel treats the
// forking thread as the parent, so PR_SET_PDEATHSIG kills a child when that thread exits. An
// ordinary thread is unsuitable, because the Go runtime can end a thread that is not locked.
type Thread struct {
	work chan func()
	done chan struct{}
}

// NewThread starts a Thread.
func NewThread() *Thread {
	t := &Thread{work: make(chan func()), done: make(chan struct{})}
	go func() {
		defer close(t.done)
		runtime.LockOSThread()
		for f := range t.work {
			f()
		}
	}()
	return t
}

// Do runs f on the thread.
func (t *Thread) Do(f func() error) error {
	result := make(chan error, 1)
	t.work <- func() { result <- f() }
	return <-result
}

// Close ends the thread, which kills every child that is still running.
func (t *Thread) Close() {
	close(t.work)
	<-t.done
}
