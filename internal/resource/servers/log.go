package servers

import (
	"context"
	"errors"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/resource"
)

// ReadLog streams a server's log, from local files or by forwarding the call.
func (s Host) ReadLog(ctx context.Context, req *argonv1.ReadLogRequest, stream resource.Sender[argonv1.ReadLogResponse]) error {
	remote, env, err := s.remoteServer(ctx, req.GetServer())
	if err != nil {
		return err
	}
	if remote != nil {
		return readRemoteLog(ctx, env, remote, req, stream.Send)
	}
	q := logfile.Query{Lines: int(req.GetLines()), Follow: req.GetFollow()}
	if req.GetSince() != nil {
		q.Since = req.GetSince().AsTime()
	}
	if req.GetCursor() != "" {
		if q.Lines != 0 || req.GetSince() != nil {
			return resource.Invalidf("read log: a cursor cannot be combined with a line count or a start time")
		}
		if q.After, err = logfile.ParseCursor(req.GetCursor()); err != nil {
			return err
		}
	}
	begun := func(at logfile.Cursor) error {
		if !q.Follow {
			return nil
		}
		return stream.Send(&argonv1.ReadLogResponse{Cursor: at.String()})
	}
	return logfile.ReadWithCursors(ctx, s.Local.LogDir(), q, begun, func(line string, at logfile.Cursor) error {
		// A protobuf string must be UTF-8, and a long line may be cut inside a character.
		return stream.Send(&argonv1.ReadLogResponse{Lines: []string{strings.ToValidUTF8(line, "\uFFFD")}, Cursor: at.String()})
	})
}

// remoteServer returns the named server and the Env that reaches it. The server is nil if the name is
// empty or refers to this server.
func (s Host) remoteServer(ctx context.Context, name string) (*argonv1.Server, *resource.Env, error) {
	if name == "" {
		return nil, nil, nil
	}
	env, err := resource.MemberEnv(s.Local)
	if err != nil {
		return nil, nil, err
	}
	remote, err := env.RemoteServer(ctx, name)
	return remote, env, err
}

func readRemoteLog(
	ctx context.Context, env *resource.Env, remote *argonv1.Server, m *argonv1.ReadLogRequest, send func(*argonv1.ReadLogResponse) error,
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	servers, err := env.Peers.Servers(remote.GetMeta().GetId())
	if err == nil {
		lines, opening := servers.ReadLog(ctx, m)
		err = resource.CopyResponses(lines, opening, send)
	}
	var gone *resource.Error
	if errors.As(err, &gone) && (resource.IsUnavailable(gone) || !gone.Remote) {
		return resource.Errorf(resource.ReasonUnavailable,
			"%s is not responding (%s): read its log on that server, in log/argon.log of its data directory",
			subject(m.GetServer()), gone.Error())
	}
	return err
}
