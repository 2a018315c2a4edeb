package balance

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/control/placement"
	"github.com/argon-cluster/argon/internal/control/workload/apps"
	"github.com/argon-cluster/argon/internal/control/workload/machines"
	"github.com/argon-cluster/argon/internal/hypervisor/hardware"
)

// This file says what may move by itself, and when.

const (
	// settledAfter is how long a machine stays where it has moved to, and triedAgain how long
	// after a migration that failed.
	settledAfter = time.Hour
	triedAgain   = 24 * time.Hour
	// healing is how long all waits for a replica that is not in sync, and healingSlowly how long if its
	// copy has got further within stalled. One that can't be put right must not hold the others for ever.
	healing       = time.Hour
	healingSlowly = 24 * time.Hour
	stalled       = 10 * time.Minute
)

// May reports whether anything moves by itself.
func May(st *catalog.State) bool {
	switch st.Cluster.GetSettings().GetBalance() {
	case argonv1.Balance_BALANCE_OFF, argonv1.Balance_BALANCE_PROPOSE:
		return st.Cluster.GetRebalanceRequested() != nil
	}
	return true
}

// Waits says in one line why nothing is to be moved now; empty: it may be. lost has since when servers are.
func Waits(st *catalog.State, now time.Time, lost map[string]time.Time) string {
	if from, to, err := ParseHours(st.Cluster.GetSettings().GetBalanceHours()); err == nil && from != to && st.Cluster.GetRebalanceRequested() == nil {
		if h := now.UTC().Hour(); (h-from+24)%24 >= (to-from+24)%24 {
			return fmt.Sprintf("that begins at %d:00 UTC", from)
		}
	}
	missing := ""
	for id, since := range lost {
		if now.Before(since.Add(record.ReplicaGrace(st.Cluster.GetSettings()))) { // then what it has is not made anew yet
			missing = max(missing, cmp.Or(st.Servers.Get(id).GetMeta().GetName(), id))
		}
	}
	if missing != "" {
		return fmt.Sprintf("server %s is lost, and may come back", missing)
	}
	for v := range st.VolumesUnsettled() {
		for _, r := range v.GetReplicas() {
			if !record.InSync(r) && placement.Alive(st, r.GetServerId()) && heals(st, v, r, now) {
				return fmt.Sprintf("volume %s is being put right", v.GetMeta().GetName())
			}
		}
	}
	return ""
}

// heals reports whether a replica that is not in sync is still waited for.
func heals(st *catalog.State, v *argonv1.Volume, r *argonv1.Replica, now time.Time) bool {
	status := st.VolumeStatus.Get(v.GetMeta().GetId())
	copied := slices.ContainsFunc(status.GetResyncs(), func(c *argonv1.ResyncProgress) bool { return c.GetReplicaId() == r.GetId() })
	return within(healing, r.GetSince(), now) || copied && within(stalled, status.GetUpdated(), now) && within(healingSlowly, r.GetSince(), now)
}

// within reports whether an instant is less than so long ago. It may be of a clock that is ahead.
func within(d time.Duration, at *timestamppb.Timestamp, now time.Time) bool {
	return at != nil && now.Sub(at.AsTime()).Abs() < d
}

// UnderWay is what is on its way so that servers are evenly full, and machines that migrate for
// another reason.
func UnderWay(st *catalog.State) (list []Move) {
	for m := range st.MachinesMigrating() {
		a := m.GetAssignment()
		list = append(list, Move{Machine: m, From: a.GetServerId(), To: a.GetMigration().GetToServerId(), Bytes: m.GetSpec().GetMemoryBytes()})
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

// Advancing counts those of UnderWay that are still waited for. A replica that never gets in sync, or a copy of an
// image that never arrives, keeps a place at its two servers, and none of the cluster's.
func Advancing(st *catalog.State, now time.Time) int {
	return len(slices.DeleteFunc(UnderWay(st), func(m Move) bool {
		return slices.ContainsFunc(m.Volume.GetReplicas(), func(r *argonv1.Replica) bool {
			return !record.InSync(r) && !heals(st, m.Volume, r, now)
		}) || slices.ContainsFunc(m.Image.GetCopies(), func(c *argonv1.ImageCopy) bool {
			return !c.GetReady() && !within(healing, c.GetSince(), now)
		})
	}))
}

// Stays says in one line why a machine does not move by itself now; empty: it may.
func Stays(st *catalog.State, m *argonv1.Machine, now time.Time) string {
	last := m.GetAssignment().GetLastMigration()
	switch {
	case m.GetSpec().GetRebalance() == argonv1.RebalancePolicy_REBALANCE_POLICY_NEVER:
		return "it is pinned"
	case !hardware.Moves(m.GetSpec().GetModel()):
		return "it can't move while it runs, as its disks are on NVMe"
	case m.GetSpec().GetRebalance() != argonv1.RebalancePolicy_REBALANCE_POLICY_ALWAYS && st.Cluster.GetSettings().GetBalance() != argonv1.Balance_BALANCE_AUTO && st.Cluster.GetRebalanceRequested() == nil:
		return "machines that run are only proposed: see `argon cluster set --balance auto`"
	case last.GetFailure() == "" && within(settledAfter, last.GetEnded(), now), within(settledAfter, m.GetAssignment().GetLastBalanced(), now):
		return "it has moved less than an hour ago"
	case last.GetFailure() != "" && within(triedAgain, last.GetEnded(), now):
		return "its last migration failed: " + last.GetFailure()
	case machines.BeingSaved(st, m) != nil:
		return "its checkpoint is being taken"
	}
	return ""
}

// Holds is Stays, and knows of programs, too. It is for one state and one instant.
type Holds struct {
	st  *catalog.State
	now time.Time
	// apps has why their copies stay: one may have thousands to count.
	apps map[string]string
	// Soon: a copy stays only until another one has come up that has just moved.
	Soon bool
}

// NewHolds has been asked nothing yet.
func NewHolds(st *catalog.State, now time.Time) *Holds {
	return &Holds{st: st, now: now, apps: map[string]string{}}
}

// Stays is the function of that name.
func (h *Holds) Stays(m *argonv1.Machine) string {
	id := m.GetInstanceOf().GetAppId()
	if why := Stays(h.st, m, h.now); why != "" || id == "" {
		return why
	}
	if _, known := h.apps[id]; !known {
		h.apps[id] = h.ofApp(h.st.Apps.Get(id))
	}
	return h.apps[id]
}

// ofApp says why no copy of a program can cease to run for a moment.
func (h *Holds) ofApp(g *argonv1.App) string {
	if g.GetSpec().GetJob() != nil {
		return "it is a task of a job"
	}
	copies, down, moved := 0, 0, false
	for m := range h.st.CopiesOf(g.GetMeta().GetId()) {
		if copies++; !record.Well(m) || within(apps.Settled, m.GetStatus().GetSince(), h.now) {
			down, moved = down+1, moved || within(stalled, m.GetAssignment().GetLastBalanced(), h.now)
		}
	}
	if down < apps.Spare(g, copies) {
		return ""
	}
	h.Soon = h.Soon || moved
	return "its program can't spare it now"
}

// ParseHours reads hours of the day, such as "22-6": from the first to before the last. Empty, they
// are all.
func ParseHours(text string) (from, to int, err error) {
	if text == "" {
		return 0, 0, nil
	}
	first, last, both := strings.Cut(text, "-")
	from, errFrom := strconv.Atoi(first)
	to, errTo := strconv.Atoi(last)
	if !both || errFrom != nil || errTo != nil || from < 0 || from > 23 || to < 0 || to > 24 || from == to%24 {
		return 0, 0, fmt.Errorf("%q are no hours of the day, such as 22-6", text)
	}
	return from, to % 24, nil
}

// Left is how long it takes to make some moves, and those on their way: at the pace of now, and no
// faster than the settings allow. 0 if neither says anything.
func Left(st *catalog.State, moves []Move, now time.Time) time.Duration {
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
	var pace float64 // bytes a second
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
