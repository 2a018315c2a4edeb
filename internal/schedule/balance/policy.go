package balance

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/schedule/workload"
)

// This file decides what may be rebalanced automatically, and when.

const (
	// moveCooldown is how long a machine stays on a server after moving there. failureBackoff is
	// how long it stays after a failed migration.
	moveCooldown   = time.Hour
	failureBackoff = 24 * time.Hour
	// resyncWait is how long rebalancing waits for an out-of-sync replica. It waits up to
	// slowResyncWait if the resync has made progress within stallTimeout. A replica that cannot be
	// repaired must not block rebalancing forever.
	resyncWait     = time.Hour
	slowResyncWait = 24 * time.Hour
	stallTimeout   = 10 * time.Minute
)

// Enabled reports whether automatic rebalancing is on or a rebalance has been requested.
func Enabled(st *catalog.State) bool {
	switch st.Cluster.GetSettings().GetBalance() {
	case argonv1.Balance_BALANCE_OFF, argonv1.Balance_BALANCE_PROPOSE:
		return st.Cluster.GetRebalanceRequested() != nil
	}
	return true
}

// WaitReason returns a one-line reason why rebalancing must wait, or "" if it may proceed. lost
// maps each lost server to the time it was lost.
func WaitReason(st *catalog.State, now time.Time, lost map[string]time.Time) string {
	if st.Cluster.GetShutdown() != nil {
		return "a cluster shutdown is in progress"
	}
	from, to, err := ParseHours(st.Cluster.GetSettings().GetBalanceHours())
	if err == nil && from != to && st.Cluster.GetRebalanceRequested() == nil {
		if h := now.UTC().Hour(); (h-from+24)%24 >= (to-from+24)%24 {
			return fmt.Sprintf("the rebalancing window opens at %d:00 UTC", from)
		}
	}
	missing := ""
	for id, since := range lost {
		if now.Before(since.Add(record.ReplicaGrace(st.Cluster.GetSettings()))) { // its replicas are not being rebuilt yet
			missing = max(missing, cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id))
		}
	}
	if missing != "" {
		return fmt.Sprintf("server %s is lost and may return", missing)
	}
	for v := range st.VolumesUnsettled() {
		for _, r := range v.GetReplicas() {
			if !record.InSync(r) && placement.Alive(st, r.GetServerId()) && awaitingResync(st, v, r, now) {
				return fmt.Sprintf("volume %s is being repaired", v.GetMeta().GetName())
			}
		}
	}
	return ""
}

// awaitingResync reports whether rebalancing still waits for an out-of-sync replica.
func awaitingResync(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica, now time.Time) bool {
	status := st.VolumeStatus.Get(v.GetMeta().GetId())
	copied := slices.ContainsFunc(status.GetResyncs(), func(c *argonv1.ResyncProgress) bool { return c.GetReplicaId() == r.GetId() })
	return within(resyncWait, r.GetSince(), now) ||
		copied && within(stallTimeout, status.GetUpdated(), now) && within(slowResyncWait, r.GetSince(), now)
}

// within reports whether the timestamp differs from the current time by less than d. The timestamp
// may be in the future, because it may come from a clock that runs ahead.
func within(d time.Duration, at *timestamppb.Timestamp, now time.Time) bool {
	return at != nil && now.Sub(at.AsTime()).Abs() < d
}

// InFlight returns the rebalancing moves in progress, including machines that are migrating for
// other reasons.
func InFlight(st *catalog.State) (list []Move) {
	for m := range st.MachinesMigrating() {
		a := m.GetAssignment()
		list = append(list, Move{
			Machine: m, From: a.GetServerId(), To: a.GetMigration().GetToServerId(), Bytes: m.GetSpec().GetMemoryBytes(),
		})
	}
	for v := range st.VolumesMoving() {
		i := slices.IndexFunc(v.GetReplicas(), (*argonv1.Replica).GetMoving)
		m := Move{Volume: v, Replica: v.GetReplicas()[i], From: v.GetReplicas()[i].GetServerId()}
		for _, r := range v.GetReplicas() {
			if r.GetId() > m.Replica.GetId() {
				m.To = r.GetServerId()
			}
		}
		list = append(list, m)
	}
	for i := range st.ImagesMoving() {
		m := Move{Image: i, Bytes: i.GetSizeBytes()}
		for _, c := range i.GetCopies() {
			switch {
			case c.GetMoving():
				m.From = c.GetServerId()
			case !c.GetReady():
				m.To = c.GetServerId()
			}
		}
		list = append(list, m)
	}
	return list
}

// Advancing counts the moves in progress (see InFlight) that are still expected to finish. It omits
// stuck moves, such as a replica that never syncs or an image copy that never arrives. A stuck move
// counts against the concurrency limits of its two servers, but not against the cluster-wide limit.
func Advancing(st *catalog.State, now time.Time) int {
	return len(slices.DeleteFunc(InFlight(st), func(m Move) bool {
		return slices.ContainsFunc(m.Volume.GetReplicas(), func(r *argonv1.Replica) bool {
			return !record.InSync(r) && !awaitingResync(st, m.Volume, r, now)
		}) || slices.ContainsFunc(m.Image.GetCopies(), func(c *argonv1.ImageCopy) bool {
			return !c.GetReady() && !within(resyncWait, c.GetSince(), now)
		})
	}))
}

// HoldProposed is the reason that HoldReason gives for not moving a machine when the cluster is
// configured to propose moves without performing them.
const HoldProposed = "moves of running machines are only proposed"

// HoldReason returns a one-line reason why a machine may not be moved automatically now, or "" if
// it may.
func HoldReason(st *catalog.State, m *catalogv1.Machine, now time.Time) string {
	last := m.GetAssignment().GetLastMigration()
	switch {
	case m.GetSpec().GetRebalance() == argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER:
		return "it is pinned"
	case record.Stays(m) && m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS:
		return "its failover policy is stay"
	case record.FaultTolerant(m.GetSpec()) && m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS:
		return "it would have no standby during the migration"
	case m.GetStatus().GetAcceleration() == argonv1.Acceleration_ACCELERATION_XEN &&
		m.GetSpec().GetModel().GetXenMode() == hardware.XenPV &&
		m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS:
		return "a Xen PV guest may be paused for the whole migration"
	case !hardware.Migratable(m.GetSpec()):
		return "its " + hardware.MigrationObstacle(m.GetSpec()) + " prevent live migration"
	case m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS &&
		st.Cluster.GetSettings().GetBalance() != argonv1.Balance_BALANCE_AUTO && st.Cluster.GetRebalanceRequested() == nil:
		return HoldProposed
	case last.GetFailure() == "" && within(moveCooldown, last.GetEnded(), now),
		within(moveCooldown, m.GetAssignment().GetLastBalanced(), now):
		return "it moved less than an hour ago"
	case last.GetFailure() != "" && within(failureBackoff, last.GetEnded(), now):
		return "its last migration failed: " + last.GetFailure()
	case workload.PendingCheckpoint(st, m) != nil:
		return "a checkpoint is in progress"
	}
	return ""
}

// Holds determines why a workload must not be moved automatically. It is like HoldReason, but also
// applies each app's limit on unavailable instances. It is valid for one catalog state and one
// point in time.
type Holds struct {
	st  *catalog.State
	now time.Time
	// apps caches, for each app, the reason why its instances must not be moved. Computing the
	// reason means counting the app's instances, of which there may be thousands.
	apps map[string]string
	// Soon is set if an instance will become movable shortly, because it is waiting only for
	// another, recently moved instance to become ready.
	Soon bool
}

// NewHolds returns a Holds with an empty cache.
func NewHolds(st *catalog.State, now time.Time) *Holds {
	return &Holds{st: st, now: now, apps: map[string]string{}}
}

// Reason is like HoldReason, but also returns a reason for an instance whose app cannot tolerate
// another unavailable instance.
func (h *Holds) Reason(m *catalogv1.Machine) string {
	id := m.GetInstanceOf().GetAppId()
	if why := HoldReason(h.st, m, h.now); why != "" || id == "" {
		return why
	}
	if _, known := h.apps[id]; !known {
		h.apps[id] = h.ofApp(h.st.Apps.Get(id))
	}
	return h.apps[id]
}

// ofApp returns the reason why no instance of the app may be interrupted now, or "" if one may.
func (h *Holds) ofApp(app *catalogv1.App) string {
	if app.GetSpec().GetJob() != nil {
		return "it is a task of a job"
	}
	copies, down, moved := 0, 0, false
	for m := range h.st.InstancesOf(app.GetMeta().GetId()) {
		if copies++; !record.Healthy(m) || within(appplan.MinHealthyTime, m.GetStatus().GetSince(), h.now) {
			down, moved = down+1, moved || within(stallTimeout, m.GetAssignment().GetLastBalanced(), h.now)
		}
	}
	if down < appplan.MaxUnavailable(app, copies) {
		return ""
	}
	h.Soon = h.Soon || moved
	return "its app cannot spare an instance now"
}

// ParseHours parses a range of hours such as "22-6". The start is inclusive and the end is
// exclusive. An empty string means all day.
func ParseHours(text string) (from, to int, err error) {
	if text == "" {
		return 0, 0, nil
	}
	first, last, both := strings.Cut(text, "-")
	from, errFrom := strconv.Atoi(first)
	to, errTo := strconv.Atoi(last)
	if !both || errFrom != nil || errTo != nil || from < 0 || from > 23 || to < 0 || to > 24 || from == to%24 {
		return 0, 0, fmt.Errorf("invalid hours %q (want a range such as 22-6)", text)
	}
	return from, to % 24, nil
}

// TimeRemaining estimates how long the given moves and those in flight will take at the current
// rate, bounded by the configured rate limit. It returns 0 if neither rate is known.
func TimeRemaining(st *catalog.State, moves []Move, now time.Time) time.Duration {
	var bytes, most uint64
	to := map[string]uint64{}
	for _, m := range moves {
		bytes += m.Bytes
		to[m.To] += m.Bytes
		most = max(most, to[m.To])
	}
	var seconds float64
	if rate := st.Cluster.GetSettings().GetBalanceBytesPerSecond(); rate > 0 {
		seconds = float64(most) / float64(rate)
	}
	var pace float64 // bytes per second
	for v := range st.VolumesMoving() {
		for _, r := range st.VolumeStatus.Get(v.GetMeta().GetId()).GetResyncs() {
			bytes += r.GetTotalBytes() - min(r.GetTotalBytes(), r.GetDoneBytes())
			if took := now.Sub(r.GetStarted().AsTime()).Seconds(); took >= 1 {
				pace += float64(r.GetDoneBytes()) / took
			}
		}
	}
	if pace >= 1 {
		seconds = max(seconds, float64(bytes)/pace)
	}
	return time.Duration(seconds * float64(time.Second)).Round(time.Second)
}
