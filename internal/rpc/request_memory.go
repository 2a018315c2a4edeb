package rpc

import (
	"context"
	"net/http"
	"path"
	"strings"
	"sync/atomic"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/cluster/peer"
	"github.com/argon-cluster/argon/internal/cluster/protolimit"
	"github.com/argon-cluster/argon/internal/resource"
)

// Each user has a budget for the estimated memory, in bytes, of the calls in progress on a server (C2). Open
// streams count too.
const (
	memoryBudget = 256 << 20
	// minCallCost allows for a call's buffers, and minDocumentCost for the YAML aliases in a small document.
	minCallCost, minDocumentCost = memoryBudget / 256, memoryBudget / 64
	// maxCallCost is about the most that the limits of packages protolimit and parselimit allow.
	maxCallCost = memoryBudget / 4
	// messageExpansion and documentExpansion are the bytes of memory that one byte of input needs once decoded.
	messageExpansion, documentExpansion = 16, 256
)

// BodyCost estimates the memory of a call, before anything is known about it but that n bytes of its body have been read.
// Handlers read a stream one message at a time.
func BodyCost(n int) int { return protolimit.Default.Memory(min(n, MaxMessage)) }

// callCost estimates the memory of a call from its first request. Imports also have their own limit; see
// Env.BeginImport.
func callCost(request proto.Message) int {
	cost := max(proto.Size(request)*messageExpansion, minCallCost)
	kind, _ := schema.Subject(request)
	parses := false
	switch request.(type) {
	case *argonv1.PlanApplyRequest, *argonv1.ApplyRequest, *argonv1.PruneRequest, *argonv1.ConvertComposeRequest,
		*argonv1.CreateMachineFromUrlRequest, *argonv1.SetCloudInitRequest, *argonv1.ConvertMachineDefinitionRequest:
		parses = true
	case *argonv1.ListDocumentsRequest: // It encodes a whole project before reserveResponse can refuse.
		return maxCallCost
	case *argonv1.CreateResourceRequest, *argonv1.UpdateResourceRequest:
		parses = kind == catalog.KindMachine // It may have cloud-init data.
	}
	if parses {
		cost = max(proto.Size(request)*documentExpansion, minDocumentCost)
	}
	return min(cost, maxCallCost)
}

// reserveMemory charges a call to its user's budget, and returns the amount to release when the call ends.
// Cluster admins have no limit. Servers and anonymous callers have limits of their own.
func (a *API) reserveMemory(ctx context.Context, c auditedCall) (cost int, err error) {
	return a.charge(ctx, c, callCost(c.request.(proto.Message)))
}

func (a *API) charge(ctx context.Context, c auditedCall, cost int) (charged int, _ error) {
	env := a.local.Env()
	if env == nil || c.user == "" || resource.CallerFrom(ctx).Kind == resource.Server ||
		resource.IsClusterAdmin(ctx, env.CachedState(ctx)) {
		return 0, nil
	}
	if cost > memoryBudget-maxCallCost {
		return 0, resource.Errorf(resource.ReasonTooMany, "the response is too large: use a filter or a smaller page")
	}
	if !a.requestMemory.Acquire(c.user, cost, memoryBudget) {
		return 0, resource.Errorf(resource.ReasonTooMany, "too many of your requests are in progress on this server: try again")
	}
	return cost, nil
}

// chargeResponse is like reserveMemory for a response. That of a mutation is never refused, and has only one resource.
func (a *API) chargeResponse(ctx context.Context, c auditedCall, response any) (cost int, err error) {
	m, _ := response.(proto.Message) // A stream sends nil to flush its headers.
	cost = proto.Size(m) * messageExpansion
	if cost <= minCallCost || permissionOf(c.procedure).GetVerb() != argonv1.Verb_VERB_READ {
		return 0, nil
	}
	return a.charge(ctx, c, cost)
}

// reserver implements resource.ReserveSource for one call. Sources beyond maxCallCost are free, so that a user can still read a
// few large apps at once.
func (a *API) reserver(c auditedCall) func(context.Context) (release func(), err error) {
	var open atomic.Int64
	return func(ctx context.Context) (release func(), err error) {
		var cost int
		if open.Add(1) <= maxCallCost/peer.RelayWindow {
			cost, err = a.charge(ctx, c, peer.RelayWindow)
		}
		return func() {
			open.Add(-1)
			a.requestMemory.Release(c.user, cost)
		}, err
	}
}

type releaseKey struct{}

// releaseResponses ends the reservations of reserveResponse. Connect writes a response only after the interceptors have
// returned, and a client can stall that write.
func releaseResponses(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		release := func() {}
		defer func() { release() }()
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), releaseKey{}, &release)))
	})
}

// reserveResponse charges the response of a unary call until it has been written.
func (a *API) reserveResponse(ctx context.Context, c auditedCall, response any) error {
	cost, err := a.chargeResponse(ctx, c, response)
	if cost > 0 {
		*ctx.Value(releaseKey{}).(*func()) = func() { a.requestMemory.Release(c.user, cost) }
	}
	return err
}

// meterWatch charges each message of a watch until it has been written. Other streams send chunks of a fixed size.
func (a *API) meterWatch(ctx context.Context, c auditedCall, conn connect.StreamingHandlerConn) connect.StreamingHandlerConn {
	if !strings.HasPrefix(path.Base(c.procedure), "Watch") {
		return conn
	}
	return meteredStream{conn, func(m any) error {
		cost, err := a.chargeResponse(ctx, c, m)
		if err != nil {
			return err
		}
		defer a.requestMemory.Release(c.user, cost)
		return conn.Send(m)
	}}
}

type meteredStream struct {
	connect.StreamingHandlerConn
	send func(any) error
}

func (s meteredStream) Send(m any) error { return s.send(m) }
