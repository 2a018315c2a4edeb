package clusters

import (
	"cmp"
	"context"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/auth/authz"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
)

// defaultEventLimit is the number of events listed when the request sets no limit.
const defaultEventLimit = 100

// Events lists and watches events.
type Events struct {
	Env *resource.Env
}

func (s Events) ListEvents(ctx context.Context, req *argonv1.ListEventsRequest) (*argonv1.ListEventsResponse, error) {
	if _, err := s.Env.CurrentState(ctx); err != nil {
		return nil, err
	}
	of, err := eventFilter(ctx, s.Env, req.GetKind(), req.GetName(), req.GetServer())
	if err != nil {
		return nil, err
	}
	if req.GetSince() != nil {
		of.Since = req.GetSince().AsTime()
	}
	if req.GetUntil() != nil {
		of.Until = req.GetUntil().AsTime()
	}
	if of.Before, err = resource.ReadToken(req.GetPageToken()); err != nil {
		return nil, err
	}
	limit := min(cmp.Or(int(req.GetLimit()), defaultEventLimit), catalog.MaxEvents)
	events, err := eventStore(s.Env, of).List(ctx, limit+1, of) // the extra event reveals whether there is another page
	res := &argonv1.ListEventsResponse{Events: events}
	if len(events) > limit {
		res.Events = events[1:]
		res.NextPageToken = resource.PageToken(events[1].GetId())
	}
	return res, err
}

func (s Events) WatchEvents(
	ctx context.Context, req *argonv1.WatchEventsRequest, stream resource.Sender[argonv1.WatchEventsResponse],
) error {
	if _, err := s.Env.CurrentState(ctx); err != nil {
		return err
	}
	of, err := eventFilter(ctx, s.Env, req.GetKind(), req.GetName(), req.GetServer())
	if err != nil {
		return err
	}
	// The first message marks the start of the watch: all later events are new.
	started := func(at catalog.EventCursor) error {
		if req.GetBookmark() {
			return stream.Send(&argonv1.WatchEventsResponse{Cursor: at.String()})
		}
		return stream.Send(nil)
	}
	send := func(e *argonv1.Event, at catalog.EventCursor) error {
		return stream.Send(&argonv1.WatchEventsResponse{Event: e, Cursor: at.String()})
	}
	if req.GetCursor() == "" {
		return eventStore(s.Env, of).Follow(ctx, int(min(req.GetBacklog(), catalog.MaxEvents)), of, started, send)
	}
	if req.GetBacklog() != 0 {
		return resource.Invalidf("watch events: specify a cursor or a backlog, not both")
	}
	from, err := catalog.ParseEventCursor(req.GetCursor())
	if err != nil {
		return err
	}
	return eventStore(s.Env, of).Resume(ctx, from, of, started, send)
}

// eventStore returns the store that holds the events selected by a filter.
func eventStore(env *resource.Env, of catalog.EventFilter) *catalog.Events {
	if of.Kind == record.AuditKind {
		return env.Store.Audit
	}
	return env.Store.Events
}

func eventFilter(ctx context.Context, env *resource.Env, kind, name, server string) (catalog.EventFilter, error) {
	rights := resource.RightsOf(ctx, env.View.State())
	project, named := resource.RequestedProject(ctx)
	of := catalog.EventFilter{Kind: kind, Name: name, Visible: func(e *argonv1.Event) bool {
		return rights.ReadsEvent(env.View.State(), e) && (!named || catalog.IsProjectEvent(e) && e.GetProject() == project)
	}}
	if kind == record.AuditKind && rights.Highest() < authz.Admin {
		return of, resource.Errorf(resource.ReasonNotAllowed, "reading the audit log requires the admin role")
	}
	var err error
	of.ServerID, err = resource.FilterID(&env.View.State().Servers, catalog.KindServer, server)
	return of, err
}
