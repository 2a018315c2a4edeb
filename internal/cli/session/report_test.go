package session

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/clitest"
)

// TestComplain: a long error fits a person's screen, without a command that it names broken in two.
// Programs get it in one line.
func TestComplain(t *testing.T) {
	text := "machine web is in network shop, which is isolated: see `argon network show shop` for who else is there"
	var piped bytes.Buffer
	(&Session{Err: &piped}).PrintError(errors.New(text))
	if piped.String() != "argon: "+text+"\n" {
		t.Errorf("a program gets %q", &piped)
	}
	person, app := clitest.OpenTerminal(t)
	if err := unix.IoctlSetWinsize(int(person.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 40}); err != nil {
		t.Fatal(err)
	}
	(&Session{Err: app}).PrintError(errors.New(text))
	const want = "argon: machine web is in network shop,\n" +
		"which is isolated: see\n" +
		"`argon network show shop` for who else\n" +
		"is there\n"
	_ = app.Close()
	got, _ := io.ReadAll(person) // a terminal that nobody has open any more ends in an error
	if said := strings.ReplaceAll(string(got), "\r", ""); said != want {
		t.Errorf("a person gets\n%s\nwant\n%s", said, want)
	}
}
