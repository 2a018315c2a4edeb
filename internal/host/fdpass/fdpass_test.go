package fdpass

import (
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSendAndReceive(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	must(t, err)
	blocking, other := os.NewFile(uintptr(pair[0]), "a"), os.NewFile(uintptr(pair[1]), "b")
	defer blocking.Close()
	defer other.Close()
	c, err := net.FileConn(other)
	must(t, err)
	defer c.Close()
	conn := c.(*net.UnixConn)
	file, err := os.Open(t.TempDir())
	must(t, err)
	defer file.Close()
	want, err := file.Stat()
	must(t, err)
	fd := int(file.Fd())

	for _, tt := range []struct {
		fds       []int
		files     int
		truncated bool
	}{{nil, 0, false}, {[]int{fd, fd}, 2, false}, {[]int{fd, fd, fd}, 2, true}} {
		data := make([]byte, 8)
		check := func(m Message, err error) {
			t.Helper()
			must(t, err)
			if string(data[:m.N]) != "ping" || len(m.Files) != tt.files || m.Truncated != tt.truncated {
				t.Errorf("sent %d descriptors, received %q and %+v", len(tt.fds), data[:m.N], m)
			}
			for _, f := range m.Files {
				got, err := f.Stat()
				must(t, err)
				flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFD, 0)
				must(t, err)
				if !os.SameFile(got, want) || flags&unix.FD_CLOEXEC == 0 {
					t.Errorf("same file: %v, descriptor flags: %#x", os.SameFile(got, want), flags)
				}
				must(t, f.Close())
			}
		}
		_, err := Send(conn, []byte("ping"), tt.fds...)
		must(t, err)
		check(ReceiveBlocking(blocking, data, 2))
		_, err = SendBlocking(blocking, []byte("ping"), tt.fds...)
		must(t, err)
		check(Receive(conn, data, 2))
	}
}
