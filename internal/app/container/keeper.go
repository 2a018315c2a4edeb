package container

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/signals"
)

// This file: the keeper, which is a container's parent. It is the first process of a
// namespace of its own: when it ends, the kernel ends all that is in the container, and
// takes back what it has mounted.

// RunShim is a keeper's program: with a directory, it runs the container whose that is, from
// beginning to end. An [Engine] has it run. log gets what is not the container's own.
func RunShim(args []string, log io.Writer) error {
	// There is one for each container. What they need is little, and Go lets 4 MiB of garbage come
	// together before it looks for the first time; this is a tenth of that.
	debug.SetGCPercent(10)
	if len(args) != 1 {
		return errors.New("it takes the directory of a container")
	}
	runtime.GOMAXPROCS(1) // each more has memory of its own, and hardly anything is to be done
	exit, err := keep(args[0], log)
	if err != nil {
		exit = Exit{Code: -1, Error: err.Error()}
	}
	exit.At = time.Now()
	return errors.Join(err, writeFile(filepath.Join(args[0], exitFile), exit))
}

// keeper has one container.
type keeper struct {
	spec  Spec
	runc  runc.Runner
	users runc.Users
	user  specs.User
	log   io.Writer
	out   *output
	// screen is the program's terminal; nil: it has none.
	screen *screen
	// files are those of its Spec, by their places.
	files    map[string]*placedFile
	filesDir *os.File

	main *os.Process
	// maintenance keeps its volumes.
	maintenance *maintenance

	mu     sync.Mutex
	status Status
	// ended is closed when the container's program has.
	ended chan struct{}
	// killed: it is about to.
	killed atomic.Bool
}

// errNoMemory: something was killed that makes the container.
var errNoMemory = errors.New("it has not enough memory to start: give it more")

func keep(dir string, log io.Writer) (_ Exit, err error) {
	l, err := listen(dir)
	if err != nil {
		return Exit{}, err
	}
	defer l.Close()
	o, err := takeOrder(l)
	if err != nil {
		return Exit{}, err
	}
	k := &keeper{spec: o.Spec, log: log, ended: make(chan struct{})}
	taken, lock, err := runc.TakeUsers(filepath.Join(filepath.Dir(dir), usersFile), k.spec.ID)
	if err != nil {
		return Exit{}, err
	}
	defer lock.Close()
	k.users = taken
	kills, err := cgroup.OwnKills()
	if err != nil {
		return Exit{}, err
	}
	defer kills.Close()
	output := newOutput(filepath.Join(dir, logDir))
	defer output.close()
	k.out = output
	if k.maintenance, err = k.make(dir, o); err != nil && kills.Any() {
		err = errNoMemory
	}
	if err != nil {
		return Exit{}, err
	}
	k.status = Created
	defer k.maintenance.close()
	relays, err := openRelays(k.spec.Relays)
	if err != nil {
		return Exit{}, errors.Join(err, k.signal(unix.SIGKILL))
	}
	running, end := context.WithCancel(context.Background())
	defer end()
	var serving sync.WaitGroup
	for _, r := range relays {
		serving.Go(func() { r.serve(running) })
	}
	serving.Go(func() { k.answerAll(l) })
	if h := k.spec.Health; h != nil {
		serving.Go(func() { k.examine(*h) })
	}
	serving.Go(k.endWithMaintenance)
	exit, err := k.wait()
	exit.OutOfMemory = kills.Any()
	_ = l.Close()
	end()
	serving.Wait()
	return exit, err
}

// endWithMaintenance ends the container when nobody keeps its volumes any more: it would see errors where
// there is only a fault of the host's.
func (k *keeper) endWithMaintenance() {
	if !k.maintenance.stays {
		return
	}
	select {
	case <-k.ended:
	case <-k.maintenance.ended:
		fmt.Fprintln(k.log, "what keeps the container's volumes has ended")
		_ = k.signal(unix.SIGKILL)
	}
}

// wait returns how the container's program has ended.
func (k *keeper) wait() (Exit, error) {
	state, err := k.main.Wait()
	close(k.ended)
	if err != nil {
		return Exit{}, fmt.Errorf("waiting for the container's program: %w", err)
	}
	return exitOf(state), nil
}

func exitOf(state *os.ProcessState) Exit {
	how := state.Sys().(syscall.WaitStatus)
	if how.Signaled() {
		return Exit{Code: 128 + int(how.Signal()), Signal: unix.SignalName(how.Signal())}
	}
	return Exit{Code: how.ExitStatus()}
}

// start has the program begin; one that has is not begun again.
func (k *keeper) start() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.status != Created {
		return nil
	}
	if err := k.runc.Start(); err != nil {
		return err
	}
	debug.FreeOSMemory()
	if k.status = Running; k.spec.Health != nil {
		k.status = Unhealthy // until it has answered
	}
	return nil
}

func (k *keeper) state() Status {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.status
}

// signal sends the program a signal.
func (k *keeper) signal(s unix.Signal) error {
	if s == unix.SIGKILL {
		k.killed.Store(true)
	}
	if err := k.main.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("sending %s: %w", unix.SignalName(s), err)
	}
	return nil
}

// end asks the program to end.
func (k *keeper) end() error {
	how, err := signals.Number(k.spec.StopSignal)
	if err != nil {
		return err
	}
	return k.signal(how)
}

// stop asks the program to end, and ends it after a time. One that has not begun has
// nothing to put in order.
func (k *keeper) stop(grace time.Duration) error {
	if k.state() != Created && grace > 0 {
		if err := k.end(); err != nil {
			return err
		}
		select {
		case <-k.ended:
			return nil
		case <-time.After(grace):
		}
	}
	return k.signal(unix.SIGKILL)
}
