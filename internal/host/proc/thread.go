package proc

import "runtime"

// Thread is one thread of the operating system that all children are started
// from. To the kernel a child's parent is the thread that forked it: with
// PR_SET_PDEATHSIG a child dies when that thread ends, and Go ends threads when
// it likes, unless one is locked.
type Thread struct {
	work chan func()
	done chan struct{}
}

// NewThread makes one.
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

// Close ends the thread, and with it every child that still runs.
func (t *Thread) Close() {
	close(t.work)
	<-t.done
}
