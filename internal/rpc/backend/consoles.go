package backend

import (
	"context"
	"io"

	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/hypervisor"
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
	g, err := find[hypervisor.Guest](c.Agent, machineID)
	if err != nil {
		return nil, err
	}
	return g.Console(ctx)
}
