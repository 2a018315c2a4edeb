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

// A long error is wrapped on a terminal without splitting a quoted command. In a pipe it is a
// single line.
func TestPrintError(t *testing.T) {
	text := "machine web is in network shop, which is isolated: see `argon network show shop` for who else is there"
	var piped bytes.Buffer
	(&Session{Err: &piped}).PrintError(errors.New(text))
	if piped.String() != "argon: "+text+"\n" {
		t.Errorf("piped output = %q", &piped)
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
	got, _ := io.ReadAll(person) // reading a closed terminal ends with an error
	if said := strings.ReplaceAll(string(got), "\r", ""); said != want {
		t.Errorf("terminal output:\n%s\nwant\n%s", said, want)
	}
}
