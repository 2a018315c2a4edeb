package e2e_test

import (
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/argon-cluster/argon/internal/cli/devcluster"
)

// outageFault injects a fault of TestOutages and returns a function that reverts it.
type outageFault func(*outageRound) (revert func())

// during returns a fault that begins in the middle of an outage and outlasts it.
func (f outageFault) during(outage outageFault) outageFault {
	return func(r *outageRound) func() {
		endOutage := outage(r)
		time.Sleep(minOutage)
		revert := f(r)
		time.Sleep(minOutage)
		endOutage()
		return revert
	}
}

func allLinksDown(r *outageRound) func() {
	must(r.T, r.CutAll(r.T.Context()))
	return func() { must(r.T, r.HealAll(r.T.Context())) }
}

func catalogHangs(r *outageRound) func() {
	must(r.T, r.HangCatalog(r.T.Context()))
	return func() { must(r.T, r.FreeCatalog(r.T.Context())) }
}

// majorityKilled kills the servers that have no replicas, along with their stateless instances.
func majorityKilled(r *outageRound) func() {
	onAll := func(do func(*devcluster.Server) error) {
		var all errgroup.Group
		for _, s := range r.rest {
			all.Go(func() error { return do(s) })
		}
		must(r.T, all.Wait())
	}
	onAll(func(s *devcluster.Server) error { return s.Kill(r.T.Context()) })
	r.web = slices.DeleteFunc(r.web, func(i appInstance) bool { return slices.Contains(r.rest, i.server) })
	return func() { onAll(func(s *devcluster.Server) error { return s.Start(r.T.Context()) }) }
}

func voterDaemonStopped(r *outageRound) func() {
	must(r.T, r.S(1).Pause(r.T.Context(), devcluster.Daemon))
	return func() { must(r.T, r.S(1).Resume()) }
}

func oversubscribed(r *outageRound) func() { return r.Oversubscribe(20) }

// homeIsolated cuts the main network only, so clients would notice if the isolated server still
// answered for the floating IP.
func homeIsolated(r *outageRound) func() {
	must(r.T, r.home.Cut(r.T.Context()))
	return func() { must(r.T, r.home.Heal(r.T.Context())) }
}

// homeStopped sends SIGSTOP to the given parts of the workloads' server, or to all of them.
func homeStopped(parts ...devcluster.Part) outageFault {
	return func(r *outageRound) func() {
		must(r.T, r.home.Pause(r.T.Context(), parts...))
		return func() { must(r.T, r.home.Resume()) }
	}
}

// homeCutFromMajority leaves the workloads' server with a link only to the other replica, which
// still reaches all servers.
func homeCutFromMajority(r *outageRound) func() {
	return r.partitioned(r.Partition(r.T.Context(), []*devcluster.Server{r.home}, r.rest))
}

// replicasCutFromMajority leaves the workloads with all their replicas but without quorum, while the
// majority has quorum but cannot seal a replica.
func replicasCutFromMajority(r *outageRound) func() {
	return r.partitioned(r.Partition(r.T.Context(), r.stores, r.rest))
}

func homeCannotSend(r *outageRound) func() {
	return r.partitioned(r.MuteGroup(r.T.Context(), []*devcluster.Server{r.home}, append(slices.Clone(r.rest), r.peer)))
}

func homeCannotReceive(r *outageRound) func() {
	return r.partitioned(r.MuteGroup(r.T.Context(), append(slices.Clone(r.rest), r.peer), []*devcluster.Server{r.home}))
}

// partitioned checks the result of injecting a partition, and returns the function that heals it.
func (r *outageRound) partitioned(err error) func() {
	must(r.T, err)
	return func() { must(r.T, r.UnmuteAll(r.T.Context())) }
}
