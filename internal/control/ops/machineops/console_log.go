package machineops

import (
	"context"
	"errors"
	"io/fs"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// ReadConsoleLog returns a stopped machine's console log, which is stored on the server where it
// last ran.
func (s Machines) ReadConsoleLog(ctx context.Context, req *argonv1.ReadConsoleLogRequest) (*argonv1.ReadConsoleLogResponse, error) {
	st, err := s.Parts.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	name := req.GetName()
	m, err := virtualMachine(st, name)
	if err != nil {
		return nil, err
	}
	if m.GetAssignment().GetServerId() != "" {
		return nil, ops.Errorf(ops.ReasonRunning, "%s is not stopped, and only a stopped machine has a saved console log", ops.Resource{Kind: "machine", Name: name}).
			Suggest(ops.Remedy(ops.ActionOpenConsole, "machine", name))
	}
	nothing := ops.Errorf(ops.ReasonNotRunning, "%s is not running and has no saved console log", ops.Resource{Kind: "machine", Name: name}).
		Suggest(ops.Remedy(ops.ActionStart, "machine", name))
	switch at := m.GetAssignment().GetLastServerId(); {
	case at == s.Parts.ServerID:
		data, err := s.Parts.Consoles.LastOutput(m.GetMeta().GetId())
		if errors.Is(err, fs.ErrNotExist) {
			return nil, nothing
		}
		if err != nil {
			return nil, err
		}
		return &argonv1.ReadConsoleLogResponse{Data: data}, nil
	case at == "" || ops.IsForwarded(ctx) || st.Servers.Get(at) == nil:
		return nil, nothing
	case !placement.Alive(st, at):
		return nil, ops.Errorf(ops.ReasonUnavailable, "%s is not running, and server %s, where it last ran, is down", ops.Resource{Kind: "machine", Name: name}, ops.ServerName(st, at))
	}
	there, err := s.Parts.Peers.Machines(m.GetAssignment().GetLastServerId())
	if err != nil {
		return nil, err
	}
	return there.ReadConsoleLog(ctx, req)
}
