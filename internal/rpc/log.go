package rpc

import (
	"context"
	"errors"
	"net/http"
	"strings"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/host/logfile"
)

// ReadLog implements the service: from this server's files, or from another server.
func (s serverService) ReadLog(ctx context.Context, req *connect.Request[argonv1.ReadLogRequest], stream *connect.ServerStream[argonv1.ReadLogResponse]) error {
	m := req.Msg
	there, err := s.elsewhere(m.GetServer(), req.Header())
	if err != nil {
		return err
	}
	if there != nil {
		return s.readThere(ctx, there, m, stream.Send)
	}
	q := logfile.Query{Lines: int(m.GetLines()), Follow: m.GetFollow()}
	if m.GetSince() != nil {
		q.Since = m.GetSince().AsTime()
	}
	if m.GetCursor() != "" {
		if q.Lines != 0 || m.GetSince() != nil {
			return invalid("read log: give either a cursor, or lines and since")
		}
		if q.After, err = logfile.ParseCursor(m.GetCursor()); err != nil {
			return err
		}
	}
	begun := func(at logfile.Cursor) error {
		if !q.Follow {
			return nil
		}
		return stream.Send(&argonv1.ReadLogResponse{Cursor: at.String()})
	}
	return logfile.ReadWithCursors(ctx, s.local.LogDir(), q, begun, func(line string, at logfile.Cursor) error {
		// A protobuf string must be UTF-8, and a long line may be cut inside a character.
		return stream.Send(&argonv1.ReadLogResponse{Lines: []string{strings.ToValidUTF8(line, "\uFFFD")}, Cursor: at.String()})
	})
}

// elsewhere is the server that is asked about, where that is not this one; nil: it is.
func (s serverService) elsewhere(name string, header http.Header) (*argonv1.Server, error) {
	if name == "" {
		return nil, nil
	}
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	// Not fresh: this is for when things are as they should not be.
	there, ok := byName(&p.View.State().Servers, name)
	switch {
	case !ok:
		return nil, notFound("server", name)
	case there.GetMeta().GetId() == p.ServerID:
		return nil, nil
	case header.Get(forwarded) != "":
		return nil, failure(reasonUnsuitable, "%s is another one than was asked: try again", resource{"server", name})
	}
	return there, nil
}

// readThere passes on another server's log.
func (s serverService) readThere(ctx context.Context, there *argonv1.Server, m *argonv1.ReadLogRequest, send func(*argonv1.ReadLogResponse) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p, err := s.parts()
	if err != nil {
		return err
	}
	servers, err := p.Peers.Servers(there.GetMeta().GetId())
	if err == nil {
		lines, opening := servers.ReadLog(ctx, handedOn(p, m))
		err = pass(lines, opening, send)
	}
	var gone *connect.Error
	if errors.As(err, &gone) && (gone.Code() == connect.CodeUnavailable || !connect.IsWireError(err)) {
		return failure(reasonUnavailable, "%s does not answer (%s): read its log there, in log/argon.log of its data directory", resource{"server", m.GetServer()}, gone.Message())
	}
	return err
}
