package standard

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peerlimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// Service implements the operations of ResourceService. It is safe for concurrent use.
type Service struct {
	Env   *resource.Env
	Kinds Kinds
	// Watches counts the watches of each user. Only watches need it.
	Watches *peerlimit.Counter
}

// For returns a Service for one kind.
func For(env *resource.Env, k Kind) Service { return Service{Env: env, Kinds: Kinds{k}} }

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
	shown, err := get(ctx, st, k, req.GetName())
	if err != nil {
		return nil, err
	}
	k.inspect(ctx, s.Env, st, k.lookup(st, req.GetName()), shown)
	return &argonv1.GetResourceResponse{Resource: schema.Wrap(shown)}, nil
}

func get(ctx context.Context, st *catalog.State, k Kind, name string) (schema.Object, error) {
	scope, ref := resource.CallerScope(ctx, st), resource.ObjectRef{Kind: k.Name(), Key: name, IsName: true}
	if !scope.Has(ref) {
		return nil, scope.ErrNotAssigned(ref)
	}
	r := k.lookup(st, name)
	if err := resource.BudgetOf(ctx).Reserve(resource.ViewBytes(st, r)); err != nil {
		return nil, err
	}
	shown := k.Resource(st, resource.RightsOf(ctx, st), r)
	if shown == nil {
		return nil, resource.NotFound(k.Name(), name)
	}
	return shown, nil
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
	if err := resource.CheckSelector(req.GetSelector()); err != nil {
		return nil, err
	}
	matches, err := parseFilter(st, k, req.GetFilter())
	if err != nil {
		return nil, err
	}
	caller, scope := resource.RightsOf(ctx, st), resource.CallerScope(ctx, st)
	// The selector applies twice: first to save work, and then because a kind may hide labels.
	selected := func(r schema.Object) bool { return resource.HasLabels(r.GetMeta().GetLabels(), req.GetSelector()) }
	var refused error
	visible := func(from string) iter.Seq[schema.Object] {
		return func(yield func(schema.Object) bool) {
			for r := range k.from(st, from) {
				if !selected(r) || !k.lists(r) || !scope.Has(resource.ObjectRef{Kind: k.Name(), Key: r.GetMeta().GetId()}) {
					continue
				}
				if refused = resource.BudgetOf(ctx).Reserve(resource.ViewBytes(st, r)); refused != nil {
					return
				}
				if shown := k.Resource(st, caller, r); shown != nil && selected(shown) && !yield(shown) {
					return
				}
			}
		}
	}
	matching := resource.WithPrefix(visible, req.GetNamePrefix())
	page, next, err := resource.Page(ctx, req, matching, matches)
	res := &argonv1.ListResourcesResponse{NextPageToken: next}
	for _, r := range page {
		res.Resources = append(res.Resources, schema.Wrap(r))
	}
	return res, cmp.Or(err, refused)
}

// maxFilterValues limits the values of all fields in a filter. Each value is compared with every resource.
const maxFilterValues = 32

// parseFilter returns a function that reports whether a resource matches ListResourcesRequest.filter.
func parseFilter(st *catalog.State, k Kind, filter map[string]string) (func(schema.Object) bool, error) {
	wanted, count := map[string][]string{}, 0
	for path, values := range filter {
		wanted[path] = strings.Split(values, ",")
		if count += len(wanted[path]); count > maxFilterValues {
			return nil, resource.Invalidf("invalid filter: too many values (limit %d)", maxFilterValues)
		}
		if _, err := schema.Matches(schema.New(k.Name()), path, wanted[path]...); err != nil {
			return nil, resource.Invalidf("invalid filter: %w", err)
		}
		f, _ := schema.At(schema.New(k.Name()), path)
		for _, value := range wanted[path] {
			kind := schema.RefersTo(f).GetKind()
			if kind != "" && value != "" && strings.HasPrefix(path, "status.") && st.Lookup(kind, value) == nil {
				return nil, resource.NotFound(kind, value)
			}
		}
	}
	return func(r schema.Object) bool {
		for path, values := range wanted {
			if matches, _ := schema.Matches(r, path, values...); !matches {
				return false
			}
		}
		return true
	}, nil
}

// WatchResources sends the differences between successive lists. A status can depend on any record, so no change of
// the catalog can be ignored.
func (s Service) WatchResources(
	ctx context.Context, req *argonv1.WatchResourcesRequest, stream resource.Sender[argonv1.WatchResourcesResponse],
) error {
	if req.GetName() != "" {
		return s.watchOne(ctx, req, stream)
	}
	query := &argonv1.ListResourcesRequest{
		Kind: req.GetKind(), NamePrefix: req.GetNamePrefix(), Selector: req.GetSelector(), Filter: req.GetFilter(),
	}
	list := func(st *catalog.State) (*argonv1.ListResourcesResponse, error) { return s.list(ctx, st, query) }
	var sent []*argonv1.Resource
	return resource.WatchList(ctx, s.Env, s.Watches, list, func(now *argonv1.ListResourcesResponse) error {
		res := difference(sent, now.GetResources())
		sent = now.GetResources()
		return stream.Send(res)
	})
}

func (s Service) watchOne(
	ctx context.Context, req *argonv1.WatchResourcesRequest, stream resource.Sender[argonv1.WatchResourcesResponse],
) error {
	k, err := s.Kinds.Named(req.GetKind())
	if err != nil {
		return err
	}
	if len(req.GetNamePrefix())+len(req.GetSelector())+len(req.GetFilter()) > 0 {
		return resource.Invalidf("a watch of one resource takes no prefix, selector or filter")
	}
	show := func(st *catalog.State) (schema.Object, error) { return get(ctx, st, k, req.GetName()) }
	return resource.Watch(ctx, s.Env, show, func(r schema.Object) error {
		return stream.Send(&argonv1.WatchResourcesResponse{Resources: []*argonv1.Resource{schema.Wrap(r)}})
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
