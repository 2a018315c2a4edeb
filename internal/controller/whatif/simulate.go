package whatif

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/controller"
)

// MaxServers is the maximum number of servers that one simulation can add. It is also the maximum
// number of servers and zones that a request can list as failed.
const MaxServers = 5000

// UnknownError reports that a request names a server or zone that does not exist.
type UnknownError struct {
	// Kind is "server" or "server or zone".
	Kind, Name string
}

func (e *UnknownError) Error() string { return fmt.Sprintf("there is no %s %.200s", e.Kind, e.Name) }

// Simulate predicts how the cluster in st reacts to the changes in req, starting at the given time.
// It does not modify st. The caller must enforce [MaxServers]. Simulate checks ctx between planning
// rounds.
func Simulate(ctx context.Context, st *catalog.State, now time.Time, req *argonv1.SimulateRequest) (*argonv1.SimulateResponse, error) {
	lost, err := serversToLose(st, req.GetLose())
	if err != nil {
		return nil, err
	}
	like, err := modelServer(st, req.GetLike())
	if err != nil {
		return nil, err
	}
	p := NewSimulation(st, now)
	before := p.Outcome()
	p.Lose(lost...)
	for i := range req.GetAdd() {
		p.Add(like, fmt.Sprintf("new-%d", i+1))
	}
	// Lost replicas are replaced only after both grace periods.
	grace := controller.GracePeriod(st) + record.ReplicaGrace(st.Cluster.GetSettings())
	p.settle(ctx, grace+time.Minute, 3*grace+time.Hour)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return response(before, p.Outcome(), p.Copied), nil
}

// serversToLose returns the IDs of the named servers and of the servers in the named zones.
func serversToLose(st *catalog.State, names []string) ([]string, error) {
	ids := map[string]bool{}
	for _, name := range names {
		found := false
		for id, s := range st.Servers.All() {
			if s.GetMeta().GetName() == name || record.InZone(s, name) {
				ids[id], found = true, true
			}
		}
		if !found {
			return nil, &UnknownError{"server or zone", name}
		}
	}
	return slices.Sorted(maps.Keys(ids)), nil
}

// modelServer returns the named server or, if name is empty, the first that is not a witness.
func modelServer(st *catalog.State, name string) (*argonv1.Server, error) {
	for s := range st.Servers.Values() {
		if name == s.GetMeta().GetName() || name == "" && !s.GetWitness() {
			return s, nil
		}
	}
	return nil, &UnknownError{"server", name}
}

func response(before, after Outcome, copied uint64) *argonv1.SimulateResponse {
	res := &argonv1.SimulateResponse{
		Before: summary(before), After: summary(after), CopiedBytes: copied, Moves: uint32(len(after.Moves)),
		BalancedScore: after.BalancedScore,
	}
	for _, m := range after.Waiting {
		res.Waiting = append(res.Waiting, &argonv1.SimulateResponse_Problem{
			Name: record.QualifiedName(m), Reason: m.GetStatus().GetReason(),
		})
	}
	for _, v := range after.Unavailable {
		res.Volumes = append(res.Volumes, &argonv1.SimulateResponse_Problem{
			Name: record.QualifiedName(v), Reason: "all its replicas are lost",
		})
	}
	for _, v := range after.Degraded {
		res.Volumes = append(res.Volumes, &argonv1.SimulateResponse_Problem{
			Name: record.QualifiedName(v), Reason: "it has fewer replicas than desired",
		})
	}
	for _, m := range after.Moves {
		res.MovedBytes += m.Bytes
	}
	return res
}

func summary(o Outcome) *argonv1.SimulateResponse_Summary {
	return &argonv1.SimulateResponse_Summary{
		Servers: uint32(o.Servers), Running: uint32(o.Running), Waiting: uint32(len(o.Waiting)),
		VolumesHealthy: uint32(o.Healthy), VolumesDegraded: uint32(len(o.Degraded)), VolumesUnavailable: uint32(len(o.Unavailable)),
		MemoryPercent: 100 * o.Memory, DiskPercent: 100 * o.Disk, Score: o.Score,
	}
}
