package rpc

import (
	"context"
	"math"
	"net/http"
	"path"
	"strings"
	"sync"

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
	// maxCharge leaves room for one more call.
	maxCharge = memoryBudget - maxCallCost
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
	case *argonv1.ScreenshotRequest: // The handler keeps the whole picture.
		return maxCallCost
	case *argonv1.CreateResourceRequest, *argonv1.UpdateResourceRequest:
		parses = kind == catalog.KindMachine // It may have cloud-init data.
	}
	if parses {
		cost = max(proto.Size(request)*documentExpansion, minDocumentCost)
	}
	return min(cost, maxCallCost)
}

// callBudget implements resource.Budget for one call.
type callBudget struct {
	api   *API
	payer string

	mu sync.Mutex
	// sources counts the open sources of ReserveSource.
	sources int
	// reserved is the largest amount that Reserve has granted, and charged is what it has taken from the user's budget.
	reserved, charged int
}

// reserveRequest charges for a call's first request, and for the views of the apps that it names. A mutation builds those
// when it is too late to refuse it.
func (b *callBudget) reserveRequest(ctx context.Context, c auditedCall) error {
	request := c.request.(proto.Message)
	cost := callCost(request)
	for _, named := range namedObjects(request, permissionFor(c.procedure, request)) {
		if env := b.api.local.Env(); env != nil && named.Kind == catalog.KindApp {
			st := env.CachedState(ctx)
			app := catalog.NamedIn(&st.Apps, st.Project(), named.Name)
			cost = max(cost, min(resource.ViewBytes(st, app), maxCharge))
		}
	}
	return b.Reserve(cost)
}

// Reserve implements resource.Budget.
func (b *callBudget) Reserve(bytes int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if bytes <= b.reserved {
		return nil
	}
	bytes = (bytes + minCallCost - 1) / minCallCost * minCallCost // Rounding up saves a charge for each item of a list.
	more, err := b.api.charge(b.payer, b.reserved, bytes)
	if err == nil {
		b.reserved, b.charged = bytes, b.charged+more
	}
	return err
}

// ReserveSource implements resource.Budget. Sources beyond maxCallCost are free, so that a user can still read a few large
// apps at once.
func (b *callBudget) ReserveSource() (release func(), err error) {
	const maxCharged = maxCallCost / peer.RelayWindow
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.sources < maxCharged {
		if _, err := b.api.charge(b.payer, 0, peer.RelayWindow); err != nil {
			return nil, err
		}
	}
	b.sources++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.sources--; b.sources < maxCharged {
			b.api.requestMemory.Release(b.payer, peer.RelayWindow)
		}
	}, nil
}

// release returns what Reserve has charged, when the call ends.
func (b *callBudget) release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.api.requestMemory.Release(b.payer, b.charged)
	b.reserved, b.charged = math.MaxInt, 0 // Nothing would release a later charge.
}

// charge raises one charge to a user's budget from "had" to cost, and returns the amount that it has added.
func (a *API) charge(payer string, had, cost int) (added int, _ error) {
	if payer == "" {
		return 0, nil
	}
	if cost > maxCharge {
		return 0, resource.Errorf(resource.ReasonTooMany, "the response is too large: use a filter or a smaller page")
	}
	if !a.requestMemory.Acquire(payer, cost-had, memoryBudget) {
		return 0, resource.Errorf(resource.ReasonTooMany, "too many of your requests are in progress on this server: try again")
	}
	return cost - had, nil
}

// chargeResponse charges for the encoding of a response. That of a mutation is never refused, and has only one resource.
func (a *API) chargeResponse(c auditedCall, response any) (cost int, err error) {
	m, _ := response.(proto.Message) // A stream sends nil to flush its headers.
	cost = proto.Size(m) * messageExpansion
	if cost <= minCallCost || permissionOf(c.procedure).GetVerb() != argonv1.Verb_VERB_READ {
		return 0, nil
	}
	return a.charge(c.payer, 0, cost)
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
	cost, err := a.chargeResponse(c, response)
	if cost > 0 {
		*ctx.Value(releaseKey{}).(*func()) = func() { a.requestMemory.Release(c.payer, cost) }
	}
	return err
}

// meterWatch charges each message of a watch until it has been written. Other streams send chunks of a fixed size.
func (a *API) meterWatch(c auditedCall, conn connect.StreamingHandlerConn) connect.StreamingHandlerConn {
	if !strings.HasPrefix(path.Base(c.procedure), "Watch") {
		return conn
	}
	return meteredStream{conn, func(m any) error {
		cost, err := a.chargeResponse(c, m)
		if err != nil {
			return err
		}
		defer a.requestMemory.Release(c.payer, cost)
		return conn.Send(m)
	}}
}

type meteredStream struct {
	connect.StreamingHandlerConn
	send func(any) error
}

func (s meteredStream) Send(m any) error { return s.send(m) }
