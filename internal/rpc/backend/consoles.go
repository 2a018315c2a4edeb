package backend

import (
	"context"
	"errors"
	"io"
	"io/fs"

	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/agent/machine"
)

// Consoles opens the consoles of this server's guests; see resource.Consoles.
type Consoles struct {
	Agent *agent.Agent
	Dirs  guestfiles.Dirs
}

// LastOutput implements resource.Consoles.
func (c Consoles) LastOutput(machineID string) ([]byte, error) {
	return c.Dirs.ConsoleLog(machineID)
}

// Open implements resource.Consoles.
func (c Consoles) Open(ctx context.Context, machineID string) (io.ReadWriteCloser, error) {
	g, err := c.Agent.Guest(machineID)
	if errors.Is(err, machine.ErrNotHere) {
		return nil, fs.ErrNotExist
	}
	if err != nil {
		return nil, err
	}
	return g.Console(ctx)
}
