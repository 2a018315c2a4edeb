package output

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli/clitest"
)

func TestIsTerminalThroughEscaper(t *testing.T) {
	_, terminal := clitest.OpenTerminal(t)
	if !IsTerminal(Escaper{terminal}) {
		t.Error("a terminal behind the escaper is not recognised")
	}
}

func TestEscapeLine(t *testing.T) {
	if got, want := EscapeLine("ä\x1b\u202e\x9b\n"), `ä\u001b\u202e\x9b\u000a`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
