// Package random tests all features together with random sequences of API calls, which an
// administrator and two tenants send concurrently.
//
// Generate derives a sequence from a seed and from the grammar in operations.txt. A Tester runs the
// sequence through the API alone, so it does not depend on the simulated servers that TestRandom
// uses. It does not predict the result of a call. It looks for internal errors, calls that
// never return, and the findings of package invariant.
package random

import (
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// Each user works in a project of the same name.
const admin, red, blue = "admin", "red", "blue"

// These are the names of the operations that call Cluster.Crash and Cluster.Rot.
const crash, rot = "Crash", "Rot"

// Step is one call of a sequence. It stays meaningful when other steps are deleted.
type Step struct {
	// Project selects the project, and its user unless the RPC needs the administrator.
	Project string
	RPC     string
	// Request is an expanded template; see operations.txt.
	Request string
	// Seed selects the server, the objects that the request names, and the field to corrupt.
	Seed       uint64
	Corruption corruption
	// Disconnect, if positive, is the time after which the client disconnects.
	Disconnect time.Duration
	// Overlap starts the next step without waiting for this one. Pause is the delay before that step.
	Overlap bool
	Pause   time.Duration
}

// Generate returns a sequence of n steps. It uses about half of the features, and none of the omitted
// ones. Fewer features reach deeper states (Groce et al., "Swarm Testing", 2012).
func Generate(seed uint64, n int, omit ...string) []Step {
	g, rng := parseGrammar(), rand.New(rand.NewPCG(seed, 0))
	var weighted []operation
	for len(weighted) == 0 {
		for _, feature := range slices.Sorted(maps.Keys(g.features)) {
			if rng.IntN(2) == 0 || slices.Contains(omit, feature) {
				continue
			}
			for _, op := range g.features[feature] {
				weighted = append(weighted, slices.Repeat([]operation{op}, op.weight)...)
			}
		}
	}
	steps, previous := make([]Step, n), Step{Project: red}
	for i := range steps {
		op := pick(rng, weighted...)
		steps[i] = nextStep(rng, previous, op.rpc, g.expand(rng, op.template))
		previous = steps[i]
	}
	return steps
}

// nextStep chooses the caller and the timing of a call. It favors the objects of the previous step.
func nextStep(rng *rand.Rand, previous Step, rpc, request string) Step {
	s := Step{Project: previous.Project, RPC: rpc, Request: request, Seed: previous.Seed}
	if rng.IntN(8) == 0 {
		s.Project = pick(rng, admin, admin, red, red, blue)
	}
	if rng.IntN(2) == 0 {
		s.Seed = rng.Uint64()
	}
	if rng.IntN(25) == 0 {
		s.Corruption = pick(rng, unknownField, longString, longString)
	}
	if endless := rpc == "ConnectVolume" || rpc == "QuiesceMachine"; endless || rng.IntN(15) == 0 {
		s.Disconnect = time.Millisecond << rng.IntN(10)
	}
	if s.Overlap = rng.IntN(3) == 0; s.Overlap {
		s.Pause = pick(rng, 0, 0, time.Millisecond<<rng.IntN(6))
	} else {
		s.Pause = pick(rng, 0, time.Millisecond<<rng.IntN(13))
	}
	return s
}
