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
