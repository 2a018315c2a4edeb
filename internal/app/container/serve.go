package container

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/link"
	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/backoff"
)

// This file implements the shim's handlers for requests from the daemon.

// serve handles requests until the listener is closed and the container's processes have exited.
func (k *shimState) serve(l *net.UnixListener) {
	var all sync.WaitGroup
	defer all.Wait()
	for {
		conn, err := backoff.Accept(l.AcceptUnix)
		if err != nil {
			return
		}
		all.Go(func() {
			defer conn.Close()
			// Stop waiting for the client once the container has exited.
			stop := make(chan struct{})
			defer close(stop)
			all.Go(func() {
				select {
				case <-k.exited:
					_ = conn.CloseRead()
				case <-stop:
				}
			})
			k.handle(link.Conn{UnixConn: conn})
		})
	}
}

// containerExitDelay is how long the shim waits after an executed command is killed or fails. The
// wait shows whether the command ended because the whole container exited.
const containerExitDelay = 100 * time.Millisecond

func (k *shimState) handle(l link.Conn) {
	var r request
	files, err := l.Receive(&r)
	defer link.CloseAll(files)
	if err != nil {
		return
	}
	a := response{}
	switch r.Op {
	case opState:
	case opStart:
		err = k.start()
	case opTerminate:
		err = k.terminate()
	case opStop:
		err = k.stop(r.Grace)
	case opGrow:
		if err = k.helper.grow(r.Volume, r.Bytes); err != nil && k.sleep(containerExitDelay) {
			return // the client reports the container's exit instead
		}
	case opSync:
		err = k.helper.sync()
	case opFiles:
		var wanted []File
		if err = readPayload(files, &wanted); err == nil {
			err = k.updateFiles(wanted, unix.Signal(r.Signal))
		}
	case opAttach:
		if err = k.attach(l, files); err == nil {
			return
		}
	case opExec, opExecTerminal:
		if r.Exec == nil {
			err = errors.New("exec request has no command")
			break
		}
		a.Exit, err = k.exec(l, *r.Exec, files)
		if (err != nil || a.Exit.Signal != "") && (k.killed.Load() || k.sleep(containerExitDelay)) {
			return // the client reports the container's exit instead
		}
	default:
		err = errors.New("the container's shim is older than the server; restart the container to upgrade it")
	}
	if a.Status, a.HealthFailure = k.health(); err != nil {
		a.Error = err.Error()
	}
	_ = l.Send(a) // the client may have disconnected
}

// exec runs a command in the container for the client on l, and kills the command if the client
// disconnects.
func (k *shimState) exec(l link.Conn, e runc.Command, files []*os.File) (*Exit, error) {
	daemon, err := takePipes(files)
	if err != nil {
		return nil, err
	}
	one, command, err := k.startCommand(e)
	if err != nil {
		link.CloseAll(daemon)
		return nil, err
	}
	copying := copyStreams(command, daemon[0], daemon[1], daemon[2])
	defer func() {
		link.CloseAll(daemon)
		copying.stop()
	}()
	wanted, abandon := context.WithCancel(context.Background())
	var listening sync.WaitGroup
	listening.Go(func() {
		defer abandon()
		if l.Send(response{}) == nil {
			applySizes(l, command[1])
		}
		killCommand(one)
		_ = backoff.Sleep(wanted, watcherTimeout) // If the container has exited, the client still reads the last output.
	})
	state, err := one.Wait()
	err = cmp.Or(err, copying.drain(wanted))
	abandon()
	_ = l.CloseRead()
	listening.Wait()
	if err != nil {
		return nil, err
	}
	exit := exitOf(state)
	return &exit, nil
}

// takePipes closes the three pipes of a request, and returns pollable duplicates.
func takePipes(files []*os.File) ([]*os.File, error) {
	defer link.CloseAll(files)
	if len(files) != link.MaxFiles {
		return nil, errors.New("the container's shim is newer than the server; restart the container")
	}
	return pollable(files...)
}

// applySizes applies the client's opResize requests to a terminal, until the client disconnects.
func applySizes(l link.Conn, terminal *os.File) {
	raw, err := terminal.SyscallConn()
	for err == nil {
		var r request
		var files []*os.File
		if files, err = l.Receive(&r); r.Op == opResize {
			_ = raw.Control(func(fd uintptr) { // The command may have exited.
				_ = unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Col: r.Size.Columns, Row: r.Size.Rows})
			})
		}
		link.CloseAll(files)
	}
}

// startCommand starts a command, and returns the files for copyStreams.
func (k *shimState) startCommand(e runc.Command) (*os.Process, []*os.File, error) {
	if e.Terminal {
		return k.startOnTerminal(e)
	}
	command, theirs, err := newPipes()
	if err != nil {
		return nil, nil, err
	}
	defer link.CloseAll(theirs)
	one, _, err := k.startExec(e, [3]*os.File(theirs))
	if err != nil {
		link.CloseAll(command)
	}
	return one, command, err
}

func (k *shimState) startOnTerminal(e runc.Command) (*os.Process, []*os.File, error) {
	one, terminal, err := k.startExec(e, [3]*os.File{})
	if err != nil {
		return nil, nil, err
	}
	defer terminal.Close()
	command, err := pollable(terminal, terminal)
	if err != nil {
		killCommand(one)
		_, _ = one.Wait()
	}
	return one, command, err
}

// startExec starts an additional process in the container. The environment, working directory and
// user default to those of the container.
func (k *shimState) startExec(e runc.Command, stdio [3]*os.File) (one *os.Process, terminal *os.File, err error) {
	if k.state() == Created {
		return nil, nil, errors.New("the container has not been started")
	}
	who := k.user
	if e.User != "" {
		if who, err = runc.FindUser(runc.Root, e.User, k.spec.Groups...); err != nil {
			return nil, nil, err
		}
	}
	if e.WorkDir == "" {
		e.WorkDir = k.spec.WorkDir
	}
	e.Env = slices.Concat(k.spec.Env, e.Env)
	p := runc.Process(e, who, &k.spec.Options)
	if p.Rlimits, _, err = runc.Rlimits(k.spec.PidsLimit, &k.spec.Options); err != nil {
		return nil, nil, err
	}
	if !e.Terminal {
		if err := k.users.Chown(who, stdio[:]...); err != nil {
			return nil, nil, err
		}
	}
	return k.runc.Exec(p, stdio)
}

// killCommand kills a command that is still running, and its children.
func killCommand(p *os.Process) {
	if p.Kill() == nil { // runc makes the command the leader of a new process group.
		_ = unix.Kill(-p.Pid, unix.SIGKILL)
	}
}
