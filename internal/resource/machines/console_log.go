package machines

import (
	"context"
	"errors"
	"io/fs"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// ReadConsoleLog returns a stopped machine's console log, which is stored on the server where it
// last ran.
func (s Service) ReadConsoleLog(ctx context.Context, req *argonv1.ReadConsoleLogRequest) (*argonv1.ReadConsoleLogResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	name := req.GetName()
	m, err := virtualMachine(st, name)
	if err != nil {
		return nil, err
	}
	if m.GetAssignment().GetServerId() != "" {
		return nil, resource.Errorf(resource.ReasonRunning,
			"%s is not stopped, and only a stopped machine has a saved console log", subject(m)).
			Suggest(resource.Remedy(resource.ActionOpenConsole, "machine", name))
	}
	nothing := resource.Errorf(resource.ReasonNotRunning, "%s is not running and has no saved console log", subject(m)).
		Suggest(resource.Remedy(resource.ActionStart, "machine", name))
	switch at := m.GetAssignment().GetLastServerId(); {
	case at == s.Env.ServerID:
		data, err := s.Env.Consoles.LastOutput(m.GetMeta().GetId())
		if errors.Is(err, fs.ErrNotExist) {
			return nil, nothing
		}
		if err != nil {
			return nil, err
		}
		return &argonv1.ReadConsoleLogResponse{Data: data}, nil
	case at == "" || resource.IsForwarded(ctx) || st.Servers.Get(at) == nil:
		return nil, nothing
	case !placement.Alive(st, at):
		return nil, resource.Errorf(resource.ReasonUnavailable,
			"%s is not running, and server %s, where it last ran, is down", subject(m), resource.ServerName(st, at))
	}
	there, err := s.Env.Peers.Machines(m.GetAssignment().GetLastServerId())
	if err != nil {
		return nil, err
	}
	return there.ReadConsoleLog(ctx, req)
}
