package standard

import (
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
)

// Service implements the operations of ResourceService. It is safe for concurrent use.
type Service struct {
	Env   *resource.Env
	Kinds Kinds
	// Watches counts the watches of each user. Only WatchResources needs it.
	Watches *peerlimit.Counter
}

// GetResource returns one resource. A resource that the caller may not see does not exist (A2).
func (s Service) GetResource(ctx context.Context, req *argonv1.GetResourceRequest) (*argonv1.GetResourceResponse, error) {
	k, err := s.Kinds.Named(req.GetKind())
	if err != nil {
		return nil, err
	}
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	r := st.Lookup(k.Name(), req.GetName())
	shown := k.Resource(st, resource.RightsOf(ctx, st), r)
	if shown == nil {
		return nil, resource.NotFound(k.Name(), req.GetName())
	}
	k.inspect(ctx, s.Env, st, r, shown)
	return &argonv1.GetResourceResponse{Resource: schema.Wrap(shown)}, nil
}

// ListResources returns one page of the resources that the caller may see.
func (s Service) ListResources(
	ctx context.Context, req *argonv1.ListResourcesRequest,
) (*argonv1.ListResourcesResponse, error) {
	st, err := s.Env.CurrentState(ctx)
	if err != nil {
		return nil, err
	}
	return s.list(ctx, st, req)
}

func (s Service) list(
	ctx context.Context, st *catalog.State, req *argonv1.ListResourcesRequest,
) (*argonv1.ListResourcesResponse, error) {
	k, err := s.Kinds.Named(req.GetKind())
	if err != nil {
		return nil, err
	}
	caller := resource.RightsOf(ctx, st)
	// The selector applies twice: first to save work, and then because a kind may hide labels.
	selected := func(r schema.Object) bool { return resource.HasLabels(r.GetMeta().GetLabels(), req.GetSelector()) }
	visible := func(from string) iter.Seq[schema.Object] {
		return func(yield func(schema.Object) bool) {
			for r := range st.From(k.Name(), from) {
				if !selected(r) {
					continue
				}
				if shown := k.Resource(st, caller, r); shown != nil && selected(shown) && !yield(shown) {
					return
				}
			}
		}
	}
	matching := resource.WithPrefix(visible, req.GetNamePrefix())
	page, next, err := resource.Page(req, matching, func(schema.Object) bool { return true })
	res := &argonv1.ListResourcesResponse{NextPageToken: next}
	for _, r := range page {
		res.Resources = append(res.Resources, schema.Wrap(r))
	}
	return res, err
}

// WatchResources sends the differences between successive lists. A status can depend on any record, so no change of
// the catalog can be ignored. A watch therefore pauses in proportion to the cost of its last list.
func (s Service) WatchResources(
	ctx context.Context, req *argonv1.WatchResourcesRequest, stream resource.Sender[argonv1.WatchResourcesResponse],
) error {
	end, err := s.Env.BeginWatch(ctx, s.Watches)
	if err != nil {
		return err
	}
	defer end()
	query := &argonv1.ListResourcesRequest{
		Kind: req.GetKind(), NamePrefix: req.GetNamePrefix(), Selector: req.GetSelector(),
	}
	var next time.Time
	list := func(st *catalog.State) (*argonv1.ListResourcesResponse, error) {
		if err := backoff.Sleep(ctx, time.Until(next)); err != nil {
			return nil, err
		}
		start := time.Now()
		res, err := s.list(ctx, st, query)
		next = resource.NextScan(start, time.Now())
		return res, err
	}
	var sent []*argonv1.Resource
	return resource.Watch(ctx, s.Env, list, func(now *argonv1.ListResourcesResponse) error {
		res := difference(sent, now.GetResources())
		sent = now.GetResources()
		return stream.Send(res)
	})
}

func difference(before, after []*argonv1.Resource) *argonv1.WatchResourcesResponse {
	old := map[string]*argonv1.Resource{}
	for _, r := range before {
		old[schema.Unwrap(r).GetMeta().GetId()] = r
	}
	res := &argonv1.WatchResourcesResponse{}
	for _, r := range after {
		id := schema.Unwrap(r).GetMeta().GetId()
		if !proto.Equal(old[id], r) {
			res.Resources = append(res.Resources, r)
		}
		delete(old, id)
	}
	res.RemovedIds = slices.Sorted(maps.Keys(old))
	return res
}
