package procstat

import (
	"os"
	"os/exec"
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

func TestStateOfAZombieWithAMisleadingName(t *testing.T) {
	cmd := exec.Command("sh", "-c", `printf 'x\nState:\tR' >/proc/self/comm`)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	if err := unix.Waitid(unix.P_PID, cmd.Process.Pid, nil, unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		t.Fatal(err)
	}
	if s, err := StateOf(cmd.Process.Pid); err != nil || !s.Exited() {
		t.Errorf("StateOf = %c, %v", s, err)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("12 (argon) S 7 12 12 0 -1 0 0 0 0 0 0 0 0 0 20 0 1 0 777"))
	f.Fuzz(func(_ *testing.T, data []byte) { _, _ = parse(data) })
}
