package link

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/host/fdpass"
)

// All processes that have a terminal open share its mode. If it blocked even briefly, a write could keep a thread forever.
func TestSendMakesOnlyPipesBlocking(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	sender, theirs, err := Pair()
	must(err)
	defer sender.Close()
	receiver, err := fdpass.Conn(theirs)
	must(err)
	defer receiver.Close()
	r, w, err := os.Pipe()
	must(err)
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	must(err)
	sent := []*os.File{r, w, os.NewFile(uintptr(fd), "terminal")}
	defer CloseAll(sent)
	must(sender.Send(0, sent...))
	files, err := Conn{receiver}.Receive(new(int))
	must(err)
	defer CloseAll(files)
	for i, wantBlocking := range []bool{true, true, false} {
		flags, err := unix.FcntlInt(files[i].Fd(), unix.F_GETFL, 0)
		must(err)
		if blocking := flags&unix.O_NONBLOCK == 0; blocking != wantBlocking {
			t.Errorf("%s: blocking = %t, want %t", sent[i].Name(), blocking, wantBlocking)
		}
	}
}
