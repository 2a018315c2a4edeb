package procstat

import (
	"os"
	"os/exec"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

func TestParse(t *testing.T) {
	const rest = " 0 0 0 0 0 0 0 0 20 0 1 0 777 0\n"
	for text, want := range map[string]Stat{
		"12 (argon) S 7 12 12 0 -1 4194304" + rest:       {State: 'S', Parent: 7, StartTime: 777},
		"12 (a) R 1 (b\n) T 9 12 12 0 -1 4194368" + rest: {State: 'T', Parent: 9, BeforeExec: true, StartTime: 777},
		"12 (argon) S x 12 12 0 -1 0" + rest:             {},
		"12 (argon) S 7":                                 {},
		"":                                               {},
	} {
		got, err := parse([]byte(text))
		if valid := want != (Stat{}); valid != (err == nil) || valid && got != want {
			t.Errorf("parse(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
}

func TestReadSelf(t *testing.T) {
	s, err := Read(os.Getpid())
	if err != nil || s.Parent != os.Getppid() || s.BeforeExec || s.State.Exited() || len(Threads(os.Getpid())) == 0 {
		t.Errorf("Read = %+v, %v", s, err)
	}
}

func TestStatusOfAZombieWithAMisleadingName(t *testing.T) {
	cmd := exec.Command("sh", "-c", `printf 'x\nState:\tR' >/proc/self/comm`)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	if err := unix.Waitid(unix.P_PID, cmd.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		t.Fatal(err)
	}
	if s, err := StatusOf(cmd.Process.Pid); err != nil || !s.State.Exited() || s.HasMemory {
		t.Errorf("StatusOf = %+v, %v", s, err)
	}
}

func TestStatusOfAThreadWithABlockedSignal(t *testing.T) {
	runtime.LockOSThread() // The thread ends with the test, and takes the signal with it.
	if err := unix.PthreadSigmask(unix.SIG_BLOCK, &unix.Sigset_t{Val: [16]uint64{1 << (unix.SIGWINCH - 1)}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := unix.Tgkill(os.Getpid(), unix.Gettid(), unix.SIGWINCH); err != nil {
		t.Fatal(err)
	}
	s, err := StatusOf(unix.Gettid())
	if err != nil || !s.Blocked.Has(unix.SIGWINCH) || !s.Pending.Has(unix.SIGWINCH) || s.Pending.Has(unix.SIGKILL) || !s.HasMemory {
		t.Errorf("StatusOf = %+v, %v", s, err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("12 (argon) S 7 12 12 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 777"))
	f.Fuzz(func(_ *testing.T, data []byte) { _, _ = parse(data) })
}
