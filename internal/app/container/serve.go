package container

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
)

// This file: the keeper's answers to the daemon.

// answerAll answers until the listener is closed and the container's programs have ended.
func (k *keeper) answerAll(l *net.UnixListener) {
	var all sync.WaitGroup
	defer all.Wait()
	for {
		conn, err := l.AcceptUnix()
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			fmt.Fprintln(k.log, "a connection failed:", err)
			continue
		}
		all.Go(func() {
			defer conn.Close()
			// Nobody is waited for once the container has ended.
			stop := make(chan struct{})
			defer close(stop)
			all.Go(func() {
				select {
				case <-k.ended:
					_ = conn.CloseRead()
				case <-stop:
				}
			})
			k.answer(link.Conn{UnixConn: conn})
		})
	}
}

// withIt is how soon the container has ended when a program beside its own was killed by that.
const withIt = 100 * time.Millisecond

func (k *keeper) answer(l link.Conn) {
	var r request
	files, err := l.Receive(&r)
	defer link.CloseAll(files)
	if err != nil {
		return
	}
	a := answer{}
	switch r.Op {
	case opState:
	case opStart:
		err = k.start()
	case opSignal:
		err = k.signal(unix.Signal(r.Signal))
	case opEnd:
		err = k.end()
	case opStop:
		err = k.stop(r.Grace)
	case opGrow:
		err = k.maintenance.grow(Growth{r.Volume, r.Bytes})
	case opFiles:
		var wanted []File
		if err = told(files, &wanted); err == nil {
			err = k.change(wanted, unix.Signal(r.Signal))
		}
	case opAttach:
		if err = k.attach(l); err == nil {
			return
		}
	case opExec:
		if r.Exec == nil {
			err = errors.New("which program?")
			break
		}
		a.Exit, err = k.exec(l, *r.Exec, files)
		if (err != nil || a.Exit.Signal != "") && (k.killed.Load() || k.pause(withIt)) {
			return // the container's end says more
		}
	default:
		err = errors.New("the container's keeper is older than the server: restart the container to have a new one")
	}
	if a.Status = k.state(); err != nil {
		a.Error = err.Error()
	}
	_ = l.Send(a) // who asked may be gone
}

// exec runs a program in the container for who is at the other end, and ends it when nobody
// is there any more.
func (k *keeper) exec(l link.Conn, e runc.App, files []*os.File) (*Exit, error) {
	one, terminal, err := k.beginBeside(e, files)
	if err != nil {
		return nil, err
	}
	link.CloseAll(files)
	if terminal != nil {
		err = l.Send(answer{}, terminal)
		_ = terminal.Close()
	} else {
		err = l.Send(answer{})
	}
	if err != nil {
		_ = one.Kill()
	}
	var listening sync.WaitGroup
	listening.Go(func() {
		for {
			var r request
			more, err := l.Receive(&r)
			link.CloseAll(more)
			if err != nil {
				_ = one.Kill()
				return
			}
			if r.Op == opSignal {
				_ = one.Signal(unix.Signal(r.Signal))
			}
		}
	})
	state, err := one.Wait()
	_ = l.CloseRead()
	listening.Wait()
	if err != nil {
		return nil, err
	}
	exit := exitOf(state)
	return &exit, nil
}

// beginBeside starts a program beside the container's own: with its environment, directory and
// user, where nothing else is said.
func (k *keeper) beginBeside(e runc.App, files []*os.File) (one *os.Process, terminal *os.File, err error) {
	if k.state() == Created {
		return nil, nil, errors.New("the container has not been started")
	}
	who := k.user
	if e.User != "" {
		if who, err = runc.FindUser(runc.Root, e.User); err != nil {
			return nil, nil, err
		}
	}
	if e.WorkDir == "" {
		e.WorkDir = k.spec.WorkDir
	}
	e.Env = slices.Concat(k.spec.Env, e.Env)
	p := runc.Process(e, who)
	if p.Rlimits, err = runc.Rlimits(k.spec.PidsLimit); err != nil {
		return nil, nil, err
	}
	if e.Terminal {
		return k.runc.Exec(p, [3]*os.File{})
	}
	if len(files) != link.MaxFiles {
		return nil, nil, io.ErrUnexpectedEOF
	}
	if err := k.users.Give(who, files...); err != nil {
		return nil, nil, err
	}
	return k.runc.Exec(p, [3]*os.File(files))
}
