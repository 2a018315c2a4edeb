package rpc

import (
	"context"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// defaultEvents is how many are listed when no number was given.
const defaultEvents = 100

type eventService struct{ *API }

func (s eventService) ListEvents(ctx context.Context, req *connect.Request[argonv1.ListEventsRequest]) (*connect.Response[argonv1.ListEventsResponse], error) {
	p, err := s.parts()
	if err != nil {
		return nil, err
	}
	if _, err := p.fresh(ctx); err != nil {
		return nil, err
	}
	m := req.Msg
	limit := int(m.GetLimit())
	if limit == 0 {
		limit = defaultEvents
	}
	of, err := p.eventsOf(m.GetKind(), m.GetName(), m.GetServer())
	if err != nil {
		return nil, err
	}
	if m.GetSince() != nil {
		of.Since = m.GetSince().AsTime()
	}
	if m.GetUntil() != nil {
		of.Until = m.GetUntil().AsTime()
	}
	if of.Before, err = readToken(m.GetPageToken()); err != nil {
		return nil, err
	}
	limit = min(limit, catalog.MaxEvents)
	events, err := p.events(of).List(ctx, limit+1, of) // one more shows that there is another page
	res := &argonv1.ListEventsResponse{Events: events}
	if len(events) > limit {
		res.Events = events[1:]
		res.NextPageToken = pageToken(events[1].GetId())
	}
	return answer(res, err)
}

func (s eventService) WatchEvents(ctx context.Context, req *connect.Request[argonv1.WatchEventsRequest], stream *connect.ServerStream[argonv1.WatchEventsResponse]) error {
	p, err := s.parts()
	if err != nil {
		return err
	}
	if _, err := p.fresh(ctx); err != nil {
		return err
	}
	m := req.Msg
	of, err := p.eventsOf(m.GetKind(), m.GetName(), m.GetServer())
	if err != nil {
		return err
	}
	// So that the caller knows that what happens from now on is new.
	begun := func(at catalog.EventCursor) error {
		if m.GetBookmark() {
			return stream.Send(&argonv1.WatchEventsResponse{Cursor: at.String()})
		}
		return stream.Send(nil)
	}
	send := func(e *argonv1.Event, at catalog.EventCursor) error {
		return stream.Send(&argonv1.WatchEventsResponse{Event: e, Cursor: at.String()})
	}
	if m.GetCursor() == "" {
		return p.events(of).Follow(ctx, int(min(m.GetBacklog(), catalog.MaxEvents)), of, begun, send)
	}
	if m.GetBacklog() != 0 {
		return invalid("watch events: give either a cursor or a backlog")
	}
	from, err := catalog.ParseEventCursor(m.GetCursor())
	if err != nil {
		return err
	}
	return p.events(of).Resume(ctx, from, of, begun, send)
}

// events is where those are kept that a filter chooses.
func (p *Parts) events(of catalog.EventFilter) *catalog.Events {
	if of.Kind == record.AuditKind {
		return p.Store.Audit
	}
	return p.Store.Events
}

func (p *Parts) eventsOf(kind, name, server string) (catalog.EventFilter, error) {
	of := catalog.EventFilter{Kind: kind, Name: name}
	if server != "" {
		s, ok := byName(&p.View.State().Servers, server)
		if !ok {
			return of, notFound("server", server)
		}
		of.ServerID = s.GetMeta().GetId()
	}
	return of, nil
}

// tell appends an event; that it can't be told does not undo what happened.
func (p *Parts) tell(ctx context.Context, severity argonv1.Severity, kind, id, name, reason, message string) {
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), catalogTimeout)
	defer cancel()
	err := p.Store.Events.Append(bounded, &argonv1.Event{
		Severity: severity, Kind: kind, SubjectId: id, SubjectName: name,
		ServerId: p.ServerID, Reason: reason, Message: message,
	})
	if err != nil {
		p.Log.Warn("an event was not recorded", "event", reason, "err", err)
	}
}
