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
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/app/container/runc"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/signals"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/nfsmount"
)

// This file implements the shim, the parent of a container's processes. The shim is the init
// process of its own namespaces: when it exits, the kernel kills everything in the container and
// releases its mounts.

// RunShim is the shim's main function. It runs the container whose directory is the first argument,
// from creation to exit. An [Engine] starts it. log receives the shim's diagnostics, not the
// container's output.
func RunShim(args []string, log io.Writer) error {
	// There is one shim per container, and it needs little memory. By default Go accumulates 4 MiB
	// of garbage before the first collection; this setting reduces that to a tenth.
	debug.SetGCPercent(10)
	if len(args) == 0 || len(args) > 1 && args[1] != ownNetworkArg {
		return errors.New("expected the container directory as the argument")
	}
	runtime.GOMAXPROCS(1) // each additional P costs memory, and the shim is mostly idle
	exit, err := runContainer(args[0], args[1:], log)
	if err != nil {
		exit = Exit{Code: -1, Error: err.Error()}
	}
	exit.At = time.Now()
	return errors.Join(err, writeFile(filepath.Join(args[0], exitFile), exit))
}

// shimState manages one container.
type shimState struct {
	spec  Spec
	runc  *runc.Runner
	users runc.Users
	user  specs.User
	log   io.Writer
	out   *output
	// ownsNetwork is true if the container's user namespace owns the network namespace.
	ownsNetwork bool
	// console is the main process's terminal, or nil if it has none.
	console *console
	// heldConsole is the result of holdOpen, or nil.
	heldConsole *os.File
	// files holds the Spec's files, keyed by target path.
	files    map[string]*placedFile
	filesDir *os.File

	main *os.Process
	// helper is the setup helper, which serves the container's volumes.
	helper *setupHelper

	mu     sync.Mutex
	status Status
	// healthFailure is the reason why the health check has failed, or empty.
	healthFailure string
	// exited is closed when the main process has exited.
	exited chan struct{}
	// killed is set once SIGKILL is being sent to the main process.
	killed atomic.Bool
	// stopping is set once the stop signal is being sent to the main process.
	stopping atomic.Bool
}

// errNoMemory indicates that a process was OOM-killed while creating the container.
var errNoMemory = errors.New("out of memory while starting the container; give it more memory")

func runContainer(dir string, networkArgs []string, log io.Writer) (_ Exit, err error) {
	if len(networkArgs) > 0 {
		if err := reexecInOwnNetwork(dir, networkArgs); err != nil {
			return Exit{}, err
		}
	}
	l, err := listen(dir)
	if err != nil {
		return Exit{}, err
	}
	defer l.Close()
	o, err := awaitConfig(l)
	if err != nil {
		return Exit{}, err
	}
	k := &shimState{spec: o.Spec, log: log, exited: make(chan struct{})}
	if k.spec.UsesHostIDs() {
		k.users = runc.HostUsers(k.spec.LargeIDs)
	} else {
		lock, err := k.reserveUsers(dir)
		if err != nil {
			return Exit{}, err
		}
		defer lock.Close()
	}
	if k.runc, err = k.spec.NewRunner(k.users); err != nil {
		return Exit{}, err
	}
	kills, err := cgroup.OpenOOMKills()
	if err != nil {
		return Exit{}, err
	}
	defer kills.Close()
	output := newOutput(filepath.Join(dir, logDir))
	defer output.close()
	defer func() { _ = k.heldConsole.Close() }()
	k.out = output
	if k.helper, err = k.create(dir, o); err != nil && kills.Any() {
		err = errNoMemory
	}
	if err != nil {
		return Exit{}, err
	}
	k.status = Created
	defer k.helper.close()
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
	serving.Go(func() { k.serve(l) })
	var healthFailure string
	if h := k.spec.Health; h != nil {
		serving.Go(func() { healthFailure = k.monitorHealth(*h) })
	}
	serving.Go(k.killOnHelperExit)
	serving.Go(k.exposeSubmounts)
	exit, err := k.wait()
	exit.OutOfMemory = kills.Any()
	_ = l.Close()
	end()
	serving.Wait()
	exit.HealthFailure = healthFailure
	if exit.Signal == unix.SignalName(unix.SIGKILL) && !k.killed.Load() && k.helper.servesVolumes {
		if cause := k.helper.call(VolumeRequest{Check: true}); cause != nil {
			exit.StorageFailure = cause.Error()
		}
	}
	return exit, err
}

// killOnHelperExit kills the container if the helper process that serves its volumes exits.
// Otherwise the container would see I/O errors that come from a fault on the host and not from the
// volumes.
func (k *shimState) killOnHelperExit() {
	if !k.helper.servesVolumes {
		return
	}
	select {
	case <-k.exited:
	case <-k.helper.exited:
		fmt.Fprintln(k.log, "the setup helper serving the container's volumes has exited")
		_ = k.signal(unix.SIGKILL)
	}
}

// exposeSubmounts lets the daemon abort the requests of every file system that the container enters on a NAS.
func (k *shimState) exposeSubmounts() {
	isNFS := func(m share.Mount) bool { return m.External != nil && m.External.Protocol == share.NFS }
	if !slices.ContainsFunc(k.spec.Shares, isNFS) {
		return
	}
	warn := func(err error) { fmt.Fprintln(k.log, "watch NFS submounts:", err) }
	if err := nfsmount.ExposeSubmounts(k.main.Pid, SharesDir, warn); err != nil {
		warn(err)
	}
}

// wait waits for the main process and returns its exit status.
func (k *shimState) wait() (Exit, error) {
	state, err := k.main.Wait()
	close(k.exited)
	if err != nil {
		return Exit{}, fmt.Errorf("wait for main process: %w", err)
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

// start starts the main process. It does nothing if the process has already started.
func (k *shimState) start() error {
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
		k.status = Unhealthy // until the first probe succeeds
	}
	return nil
}

func (k *shimState) state() Status {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.status
}

// signal sends a signal to the main process.
func (k *shimState) signal(s unix.Signal) error {
	if s == unix.SIGKILL {
		k.killed.Store(true)
	}
	if err := k.main.Signal(s); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("send %s to the container's main process: %w", unix.SignalName(s), err)
	}
	return nil
}

// terminate sends the stop signal to the main process.
func (k *shimState) terminate() error {
	k.stopping.Store(true)
	if k.spec.System {
		return k.signal(powerOffSignal(k.main.Pid))
	}
	how, err := signals.Number(k.spec.StopSignal)
	if err != nil {
		return err
	}
	return k.signal(how)
}

// stop sends the stop signal to the main process, and kills it after the grace period. A process
// that has not started has nothing to clean up and is killed immediately.
func (k *shimState) stop(grace time.Duration) error {
	if k.state() != Created && grace > 0 {
		if err := k.terminate(); err != nil {
			return err
		}
		select {
		case <-k.exited:
			return nil
		case <-time.After(grace):
		}
	}
	return k.signal(unix.SIGKILL)
}
