package rpc

import (
	"context"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// A parsed YAML or XML document takes hundreds of times its size in memory. Each user therefore has a budget
// for the total size, in bytes, of the requests in progress that may contain documents (C2).
const (
	parseBudget = 1 << 20
	// minParseCost allows for the YAML aliases in a small document.
	minParseCost = parseBudget / 64
	// maxParseCost is about the size at which a document can reach the limits of package parselimit.
	maxParseCost = parseBudget / 4
)

// parseCost returns a request's share of parseBudget. Imports have their own limit; see Parts.BeginImport.
func parseCost(request any) int {
	switch request.(type) {
	case *argonv1.PlanApplyRequest, *argonv1.ApplyRequest, *argonv1.PruneRequest, *argonv1.ConvertComposeRequest,
		*argonv1.CreateMachineRequest, *argonv1.CreateMachineFromUrlRequest, *argonv1.SetMachineRequest,
		*argonv1.SetCloudInitRequest, *argonv1.ConvertMachineDefinitionRequest:
		return min(max(proto.Size(request.(proto.Message)), minParseCost), maxParseCost)
	}
	return 0
}

// beginParsing charges a request to its user's budget, and returns the amount to release when the call
// ends. Cluster admins have no limit.
func (a *API) beginParsing(ctx context.Context, c auditedCall) (cost int, err error) {
	cost, p := parseCost(c.request), a.local.Parts()
	if cost == 0 || p == nil || ops.IsClusterAdmin(ctx, p.CachedState(ctx)) {
		return 0, nil
	}
	if !a.parsing.Acquire(c.user, cost, parseBudget) {
		return 0, ops.Errorf(ops.ReasonTooMany,
			"too many of your requests with files or machine definitions are in progress on this server: try again")
	}
	return cost, nil
}
