package rpc

import (
	"context"
	"errors"
	"io/fs"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/placement"
)

// ReadConsoleLog implements the service: it is kept where the machine ran last.
func (s machineService) ReadConsoleLog(ctx context.Context, req *connect.Request[argonv1.ReadConsoleLogRequest]) (*connect.Response[argonv1.ReadConsoleLogResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	st, err := p.fresh(ctx)
	if err != nil {
		return nil, err
	}
	name := req.Msg.GetName()
	m, err := virtualMachine(st, name)
	if err != nil {
		return nil, err
	}
	if m.GetAssignment().GetServerId() != "" {
		return nil, failure(reasonRunning, "%s is not stopped: see `argon machine console %s`", resource{"machine", name}, name)
	}
	nothing := failure(reasonNotRunning, "%s does not run, and nothing is kept of what it printed: start it with `argon machine start %s`", resource{"machine", name}, name)
	switch at := m.GetAssignment().GetLastServerId(); {
	case at == p.ServerID:
		data, err := p.Consoles.Kept(m.GetMeta().GetId())
		if errors.Is(err, fs.ErrNotExist) {
			return nil, nothing
		}
		return answer(&argonv1.ReadConsoleLogResponse{Data: data}, err)
	case at == "" || req.Header().Get(forwarded) != "" || st.Servers.Get(at) == nil:
		return nil, nothing
	case !placement.Alive(st, at):
		return nil, failure(reasonUnavailable, "%s does not run, and server %s, where it ran last, is down", resource{"machine", name}, serverName(st, at))
	}
	there, err := p.Peers.Machines(m.GetAssignment().GetLastServerId())
	if err != nil {
		return nil, err
	}
	return there.ReadConsoleLog(ctx, handedOn(p, req.Msg))
}
