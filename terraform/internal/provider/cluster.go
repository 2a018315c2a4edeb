package provider

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/terraform/internal/attribute"
)

const (
	// retryTimeout bounds the retries of one call. It outlasts the election of a leader.
	retryTimeout = time.Minute
	// pollInterval is the pause between two attempts, and between two looks at a resource.
	pollInterval = 500 * time.Millisecond
)

// cluster holds a client for each project. It is safe for concurrent use once it is configured.
type cluster struct {
	options client.Options
	// answered is set once a server has responded. Until then, a connection error means that the settings are wrong.
	answered atomic.Bool

	mu      sync.Mutex
	clients map[string]*client.Client
}

func (c *cluster) configure(o client.Options) {
	o.Interceptors = []connect.Interceptor{connect.UnaryInterceptorFunc(c.retry)}
	c.options, c.clients = o, map[string]*client.Client{}
}

// in returns the API of a project, or of the provider's project if the name is empty.
func (c *cluster) in(project string) (api, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.clients[project] == nil {
		o := c.options
		if project != "" {
			o.Project = project
		}
		dialed, err := client.Dial(o)
		if err != nil {
			return api{}, err
		}
		c.clients[project] = dialed
	}
	return api{c.clients[project]}, nil
}

// retry repeats a call that has failed for a passing reason. Every write must therefore have a request ID.
func (c *cluster) retry(next connect.UnaryFunc) connect.UnaryFunc {
	passing := []connect.Code{connect.CodeUnavailable, connect.CodeDeadlineExceeded, connect.CodeAborted}
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		for deadline := time.Now().Add(retryTimeout); ; {
			res, err := next(ctx, req)
			again := c.answered.Load()
			if err == nil || connect.IsWireError(err) {
				c.answered.Store(true)
				again = slices.Contains(passing, connect.CodeOf(err)) || is(err, argonv1.ErrorReason_ERROR_REASON_RATE_LIMITED)
			}
			if !again || time.Now().After(deadline) || pause(ctx) != nil {
				return res, err
			}
		}
	}
}

func pause(ctx context.Context) error { return backoff.Sleep(ctx, pollInterval) }

func is(err error, reasons ...argonv1.ErrorReason) bool {
	return slices.Contains(reasons, client.DetailOf(err).GetReason())
}

// api is the API of one project.
type api struct{ *client.Client }

// get returns the named resource, or nil if there is none.
func (a api) get(ctx context.Context, kind, name string) (schema.Object, error) {
	res, err := a.Resources.GetResource(ctx, &argonv1.GetResourceRequest{Kind: kind, Name: name})
	if is(err, argonv1.ErrorReason_ERROR_REASON_NOT_FOUND) {
		return nil, nil
	}
	return schema.Unwrap(res.GetResource()), err
}

// find returns the resource with an ID, or nil. name is its last known name, and may be empty.
func (a api) find(ctx context.Context, kind, id, name string) (schema.Object, error) {
	if name != "" {
		r, err := a.get(ctx, kind, name)
		if err != nil || r != nil && r.GetMeta().GetId() == id {
			return r, err
		}
		if !schema.Kind(kind).GetRenamable() {
			return nil, nil
		}
	}
	res, err := a.Resources.ListResources(ctx, &argonv1.ListResourcesRequest{Kind: kind, Filter: map[string]string{"meta.id": id}})
	if len(res.GetResources()) > 0 {
		return schema.Unwrap(res.GetResources()[0]), nil
	}
	if is(err, argonv1.ErrorReason_ERROR_REASON_NOT_FOUND) { // The project is gone.
		return nil, nil
	}
	return nil, err
}

// idPattern matches a ULID. No name does, because names have no capitals.
var idPattern = regexp.MustCompile(`^[0-9A-Z]{26}$`)

// codec returns a Codec that looks up IDs. A failed lookup cancels ctx, because the ID would look like a changed reference.
func (a api) codec(ctx context.Context, cancel context.CancelCauseFunc) attribute.Codec {
	names := map[string]string{}
	return attribute.Codec{NameOf: func(kind, ref string) string {
		if names[ref] == "" && idPattern.MatchString(ref) && schema.Kind(kind) != nil {
			if r, err := a.find(ctx, kind, ref, ""); err != nil {
				cancel(fmt.Errorf("look up %s %s: %w", schema.Noun(kind), ref, err))
			} else if r != nil {
				names[ref] = r.GetMeta().GetName()
			}
		}
		if name, ok := names[ref]; ok {
			return name
		}
		return ref
	}}
}

// awaitReady waits until a resource has reached its desired state, and returns its last known version even after an error.
// It does not wait for a condition that the write has already warned of, because only another change can end that.
func (a api) awaitReady(ctx context.Context, r schema.Object, warnings []string) (schema.Object, error) {
	for lastUnready := time.Now(); ; { // The cluster's clock may differ.
		ready, failed := schema.Condition(r, schema.Ready), schema.Condition(r, schema.Failed)
		if !ready.GetHolds() {
			lastUnready = time.Now()
		}
		switch {
		case ready.GetHolds() && (ready.GetSince() == nil || time.Since(lastUnready) >= stableAfter):
			return r, nil
		case slices.Contains(warnings, ready.GetMessage()):
			return r, nil
		case failed.GetHolds():
			return r, fmt.Errorf("it has failed: %s", failed.GetMessage())
		case pause(ctx) != nil:
			return r, fmt.Errorf("it is not ready (%s): %w", ready.GetMessage(), ctx.Err())
		}
		next, err := a.find(ctx, schema.KindOf(r), r.GetMeta().GetId(), r.GetMeta().GetName())
		if next != nil {
			r = next
		} else if ctx.Err() == nil {
			return r, cmp.Or(err, errDeleted)
		}
	}
}

// stableAfter is the time for which an app must stay ready, because it may crash soon after its start.
const stableAfter = 5 * time.Second

var errDeleted = errors.New("it has been deleted")
