package rpc

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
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
	env := a.local.Env()
	if env == nil || c.user == "" || resource.CallerFrom(ctx).Kind == resource.Server ||
		resource.IsClusterAdmin(ctx, env.CachedState(ctx)) {
		return 0, nil
	}
	cost = callCost(c.request.(proto.Message))
	if !a.requestMemory.Acquire(c.user, cost, memoryBudget) {
		return 0, resource.Errorf(resource.ReasonTooMany, "too many of your requests are in progress on this server: try again")
	}
	return cost, nil
}
