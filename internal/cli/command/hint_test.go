package command_test

import (
	"testing"

	"github.com/argon-cluster/argon/internal/cli"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/session"
)

func TestHintsNameCommands(t *testing.T) {
	command.CheckHints(t, cli.NewRoot(&session.Session{}))
}
