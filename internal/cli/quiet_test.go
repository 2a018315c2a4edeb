package cli

import (
	"bytes"
	"io"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/cli/clitest"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/workload"
)

// wordWatcher is a writer that closes its "done" channel once a given word has been written to it.
type wordWatcher struct {
	word string
	seen bytes.Buffer
	done chan struct{}
}

func (w *wordWatcher) Write(p []byte) (int, error) {
	before := bytes.Contains(w.seen.Bytes(), []byte(w.word))
	w.seen.Write(p)
	if !before && bytes.Contains(w.seen.Bytes(), []byte(w.word)) {
		close(w.done)
	}
	return len(p), nil
}

// Pressing the detach key, or sending any of the tested signals, closes an idle console and
// restores the terminal.
func TestDetachFromIdleConsole(t *testing.T) {
	dir := serveFake(t, &fakeAPI{})
	for name, leave := range map[string]func(person *os.File) error{
		"ctrl-]": func(person *os.File) error {
			_, err := person.Write([]byte{workload.DetachKey})
			return err
		},
		"SIGTERM": func(*os.File) error { return syscall.Kill(os.Getpid(), syscall.SIGTERM) },
		"SIGHUP":  func(*os.File) error { return syscall.Kill(os.Getpid(), syscall.SIGHUP) },
	} {
		if name == "SIGHUP" && signal.Ignored(syscall.SIGHUP) {
			t.Log("SIGHUP is ignored in this process, as under nohup, and commands keep ignoring it")
			continue
		}
		for range 5 { // repeat, because the bug that this guards against is a race and does not occur in every round
			person, app := clitest.OpenTerminal(t)
			before, err := unix.IoctlGetTermios(int(app.Fd()), unix.TCGETS)
			if err != nil {
				t.Fatal(err)
			}
			out := &wordWatcher{word: "WEB", done: make(chan struct{})}
			ended := make(chan int, 1)
			go func() {
				ended <- Main([]string{"--dir", dir, "machine", "console", "web"}, "test", app, out, io.Discard)
			}()
			<-out.done
			if err := leave(person); err != nil {
				t.Fatal(err)
			}
			select {
			case code := <-ended:
				if code != command.ExitOK {
					t.Errorf("%s: exit code %d", name, code)
				}
			case <-time.After(30 * time.Second):
				t.Fatalf("%s: cannot detach from an idle console", name)
			}
			after, err := unix.IoctlGetTermios(int(app.Fd()), unix.TCGETS)
			if err != nil || *after != *before {
				t.Errorf("%s: terminal settings were not restored: %v", name, err)
			}
		}
	}
}

// While a machine is starting, the console command reports that it is waiting. The user can detach
// during that wait. The console opens once the machine runs.
func TestConsoleOfStartingMachine(t *testing.T) {
	pending, starting := argonv1.MachineState_MACHINE_STATE_PENDING, argonv1.MachineState_MACHINE_STATE_STARTING
	for name, tt := range map[string]struct {
		states []argonv1.MachineState
		leave  func(person *os.File) error
	}{
		"machine starts": {states: []argonv1.MachineState{pending, starting, argonv1.MachineState_MACHINE_STATE_RUNNING}},
		"detach key":     {states: []argonv1.MachineState{pending}},
		"SIGTERM": {states: []argonv1.MachineState{starting}, leave: func(*os.File) error {
			return syscall.Kill(os.Getpid(), syscall.SIGTERM)
		}},
	} {
		dir := serveFake(t, &fakeAPI{states: tt.states})
		person, app := clitest.OpenTerminal(t)
		out := &wordWatcher{word: "WEB", done: make(chan struct{})}
		errs := &wordWatcher{word: "machine web is not running yet (for a reason); waiting to open its console; ctrl-] detaches\n", done: make(chan struct{})}
		ended := make(chan int, 1)
		go func() {
			ended <- Main([]string{"--dir", dir, "machine", "console", "web"}, "test", app, out, errs)
		}()
		await := func(what string, done <-chan struct{}) {
			t.Helper()
			select {
			case <-done:
			case code := <-ended:
				t.Fatalf("%s: exited with code %d before %s", name, code, what)
			case <-time.After(30 * time.Second):
				t.Fatalf("%s: timed out waiting for %s", name, what)
			}
		}
		await("the waiting message", errs.done)
		if len(tt.states) > 1 {
			await("the console output", out.done)
		}
		if tt.leave == nil {
			tt.leave = func(person *os.File) error {
				_, err := person.Write([]byte{workload.DetachKey})
				return err
			}
		}
		if err := tt.leave(person); err != nil {
			t.Fatal(err)
		}
		select {
		case code := <-ended:
			if code != command.ExitOK {
				t.Errorf("%s: exit code %d", name, code)
			}
		case <-time.After(30 * time.Second):
			t.Fatalf("%s: cannot detach", name)
		}
	}
}
