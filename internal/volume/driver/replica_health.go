package driver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize/english"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// This file derives a volume's health and warnings from its replicas.

// These are the health states of a volume.
const (
	healthy      = argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY
	degraded     = argonv1.VolumeHealth_VOLUME_HEALTH_DEGRADED
	unavailable  = argonv1.VolumeHealth_VOLUME_HEALTH_UNAVAILABLE
	damaged      = argonv1.VolumeHealth_VOLUME_HEALTH_DAMAGED
	beingCreated = argonv1.VolumeHealth_VOLUME_HEALTH_CREATING
	beingRemoved = argonv1.VolumeHealth_VOLUME_HEALTH_REMOVING
)

// Impaired reports whether a volume with this health lacks replicas or data.
func Impaired(health argonv1.VolumeHealth) bool {
	return health == degraded || health == unavailable || health == damaged
}

// Health implements Driver.
func (replicaStore) Health(st *catalog.State, v *catalogv1.Volume) (health argonv1.VolumeHealth, advice *argonv1.Hint) {
	var set int
	var good, away, bad, missing, gone, behind, making []string
	for _, r := range v.GetReplicas() {
		server := serverName(st, r.GetServerId())
		up := alive(st, r.GetServerId())
		switch r.GetState() {
		case argonv1.ReplicaState_REPLICA_STATE_IN_SYNC:
			set++
			switch {
			case !up:
				away = append(away, server)
			case record.OnBadDisk(st.Servers.Get(r.GetServerId()), r):
				bad = append(bad, server)
			case record.Missing(r):
				missing = append(missing, server)
			case !slices.Contains(good, server): // two replicas on one server fail together
				good = append(good, server)
			}
		case creating:
			making = append(making, server)
		case outOfSync:
			if up {
				behind = append(behind, server)
			} else {
				gone = append(gone, server)
			}
		}
	}
	name, wanted, alive := v.GetMeta().GetName(), int(v.GetDesiredReplicas()), len(good)
	switch {
	case v.GetRemoving():
		return beingRemoved, removalAdvice(st, v)
	case lostLocalVolumeAdvice(st, v) != nil:
		return unavailable, lostLocalVolumeAdvice(st, v)
	case v.GetRecovery() != nil:
		return unavailable, recoveryAdvice(v)
	case set == 0 && v.GetEpoch() == 0:
		return beingCreated, creatingAdvice(st, v, making)
	case set == 0:
		return unavailable, record.Hint("no replica is in sync",
			remedy(argonv1.RemedyAction_REMEDY_ACTION_PROMOTE, "volume", name, "stale"))
	case len(missing) > 0 && alive == 0:
		return unavailable, missingAdvice(v, missing, away)
	case len(missing) > 0:
		return degraded, missingAdvice(v, missing, away)
	case alive == 0 && len(bad) > 0:
		return degraded, record.Hintf("in sync only on %s, whose disk failed or is missing: "+
			"repair or reconnect that disk; it holds the only current data",
			strings.Join(slices.Concat(bad, away), ", "))
	case alive == 0 && !slices.ContainsFunc(record.InSyncSet(v), func(r *argonv1.Replica) bool { return st.Servers.Has(r.GetServerId()) }):
		return unavailable, record.Hint("in sync only on a server that was removed",
			remedy(argonv1.RemedyAction_REMEDY_ACTION_ADD_DISK, "disk", "", "orphaned"))
	case alive == 0:
		return unavailable, record.Hintf("in sync only on %s, which is down: start that server", strings.Join(away, ", "))
	case alive >= wanted:
		if damage := DamageAdvice(v); damage != nil {
			return damaged, damage
		}
		return healthy, placeAdvice(st, v)
	case len(bad) > 0 && len(behind)+len(making) == 0:
		return degraded, record.Hintf("repair the disk of %s, or add a server for a new replica", strings.Join(bad, ", "))
	case len(away) > 0:
		return degraded, record.Hintf("start server %s, or wait for a new replica elsewhere", strings.Join(away, ", "))
	case len(behind)+len(making) > 0:
		return degraded, record.Hintf("being copied to %s: wait", strings.Join(slices.Concat(behind, making), ", "))
	case len(gone) > 0:
		return degraded, record.Hintf("start server %s, or wait for a new replica elsewhere", strings.Join(gone, ", "))
	}
	return degraded, record.Hintf("%d of %d replicas: add servers with free disk", set, wanted)
}

// missingAdvice describes how to recover from missing in-sync replicas. missing and away are the names of the servers
// that have lost their replicas, and of the servers that are down.
func missingAdvice(v *catalogv1.Volume, missing, away []string) *argonv1.Hint {
	problem := "the files of the in-sync replica on " + strings.Join(missing, ", ") + " are missing or damaged: "
	switch {
	case len(away) > 0:
		return record.Hint(problem + "start server " + strings.Join(away, ", "))
	case len(missing) == len(v.GetReplicas()):
		return record.Hint(problem + "see that server's log, or restore a backup")
	}
	return record.Hint(problem+"see that server's log, promote another replica, or restore a backup",
		remedy(argonv1.RemedyAction_REMEDY_ACTION_PROMOTE, "volume", v.GetMeta().GetName(), ""))
}

// lostLocalVolumeAdvice returns advice for a local volume whose server has been removed, or nil if
// the server still exists.
func lostLocalVolumeAdvice(st *catalog.State, v *catalogv1.Volume) *argonv1.Hint {
	if Of(v).Replication || st.Servers.Has(Home(v)) {
		return nil
	}
	return record.Hint("its server has left the cluster, and no other server has its data",
		remedy(argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST, "volume", v.GetMeta().GetName(), ""))
}

func creatingAdvice(st *catalog.State, v *catalogv1.Volume, making []string) *argonv1.Hint {
	if id := v.GetBase().GetImageId(); id != "" && st.Images.Get(id) == nil {
		return record.Hint("its image no longer exists",
			remedy(argonv1.RemedyAction_REMEDY_ACTION_REMOVE_LOST, "volume", v.GetMeta().GetName(), ""))
	}
	if len(making) == 0 {
		return record.Hint("no server has enough free space: add servers with free disk")
	}
	return record.Hint("being created on " + strings.Join(making, ", "))
}

// differingRegions returns the number of regions in which the last scrub found intact replicas that differ.
func differingRegions(v *catalogv1.Volume) int {
	return int(v.GetScrub().GetUnresolved()) - int(v.GetScrub().GetLost())
}

// DamageAdvice describes the data of a volume that cannot be repaired, or returns nil if none is known.
func DamageAdvice(v *catalogv1.Volume) *argonv1.Hint {
	const maxListed = 4
	var places []string
	for _, d := range record.DamagedRanges(v) {
		place := fmt.Sprintf("%d-%d", d.GetStart(), d.GetEnd()-1)
		if d.GetSnapshotId() != 0 {
			place += " of snapshot " + record.Snapshot(v, d.GetSnapshotId()).GetName()
		}
		places = append(places, place)
	}
	if len(places) > maxListed {
		places = append(places[:maxListed], "and others")
	}
	switch {
	case v.GetRemoving():
	case len(places) > 0:
		return record.Hintf("bytes %s are corrupt on every in-sync replica and cannot be read: "+
			"overwrite them or restore a backup, and remove damaged snapshots", strings.Join(places, ", "))
	case differingRegions(v) > 0:
		return record.Hint(fmt.Sprintf("the last scrub found %s that differ between replicas, and cannot determine which is correct; "+
			"all replicas are kept until a scrub finds no difference",
			english.Plural(differingRegions(v), "region", "")),
			remedy(argonv1.RemedyAction_REMEDY_ACTION_LIST_EVENTS, "volume", v.GetMeta().GetName(), "scrub"))
	}
	return nil
}

func removalAdvice(st *catalog.State, v *catalogv1.Volume) *argonv1.Hint {
	var wait []string
	for _, r := range v.GetReplicas() {
		if !alive(st, r.GetServerId()) {
			wait = append(wait, serverName(st, r.GetServerId()))
		}
	}
	if len(wait) == 0 {
		return nil
	}
	return record.Hint(fmt.Sprintf("removal completes once %s is back or is removed", strings.Join(wait, ", ")),
		remedy(argonv1.RemedyAction_REMEDY_ACTION_REMOVE, "server", wait[0], ""))
}

func onlyServer(v *catalogv1.Volume) string {
	for _, r := range record.InSyncSet(v) {
		return r.GetServerId()
	}
	return ""
}

// Warnings implements Driver.
func (s replicaStore) Warnings(st *catalog.State, v *catalogv1.Volume) []*argonv1.Hint {
	var w []*argonv1.Hint
	if v.GetDesiredReplicas() == 1 && !v.GetRemoving() && s.Capabilities().Replication {
		if health, _ := s.Health(st, v); health != degraded && health != unavailable {
			w = append(w, record.Hintf("volume %s has one replica: it is lost with server %s if that server fails",
				v.GetMeta().GetName(), serverName(st, onlyServer(v))))
		}
	}
	return slices.Concat(w, placeWarnings(st, v), imageWarnings(v))
}

// CreationWarnings implements Driver. It lists the replicas that have not been created.
func (replicaStore) CreationWarnings(st *catalog.State, v *catalogv1.Volume) []string {
	var w []string
	name := v.GetMeta().GetName()
	for _, r := range v.GetReplicas() {
		if r.GetState() == argonv1.ReplicaState_REPLICA_STATE_CREATING {
			w = append(w, fmt.Sprintf("volume %s: the replica on server %s has not been created yet: %s",
				name, serverName(st, r.GetServerId()), cmp.Or(r.GetReason(), "in progress")))
		}
	}
	if advice := lostLocalVolumeAdvice(st, v); advice != nil {
		w = append(w, fmt.Sprintf("volume %s: %s", name, advice.GetText()))
	} else if have, want := len(v.GetReplicas()), int(v.GetDesiredReplicas()); have < want {
		w = append(w, fmt.Sprintf("volume %s has %d of %d replicas: the rest will be created when servers with enough free space join",
			name, have, want))
	}
	return w
}

// CloneBlocker describes a replica that must move but cannot, because clones on the same disk read
// their base data from that replica. It returns nil if there is no such replica.
func CloneBlocker(st *catalog.State, v *catalogv1.Volume) *argonv1.Hint {
	for _, r := range v.GetReplicas() {
		if clones := lineage.HeldBy(st, v, r); len(clones) > 0 {
			text := fmt.Sprintf("replica %d cannot leave disk %s of server %s because %s based on it there",
				r.GetId(), record.DiskOf(r), serverName(st, r.GetServerId()), lineage.DescribeClones(clones))
			return record.Hint(text,
				remedy(argonv1.RemedyAction_REMEDY_ACTION_UPDATE, "volume", "", "storage"),
				remedy(argonv1.RemedyAction_REMEDY_ACTION_FLATTEN, "volume", "", "clones"))
		}
	}
	return nil
}

// placeAdvice describes a replica that violates its volume's storage requirements, or returns nil if
// there is none.
func placeAdvice(st *catalog.State, v *catalogv1.Volume) *argonv1.Hint {
	if why := CloneBlocker(st, v); why != nil {
		return why
	}
	for _, r := range record.InSyncSet(v) {
		if record.Misplaced(st.Servers.Get(r.GetServerId()), v, r) {
			return describePendingMove(st, r)
		}
	}
	return nil
}

func describePendingMove(st *catalog.State, r *argonv1.Replica) *argonv1.Hint {
	return record.Hintf("replica %d will leave disk %s of server %s once a replacement is created in a permitted location",
		r.GetId(), record.DiskOf(r), serverName(st, r.GetServerId()))
}

// Exposed reports whether a volume requires encryption, and a replica has yet to leave a plain disk.
func Exposed(st *catalog.State, v *catalogv1.Volume, r *argonv1.Replica) bool {
	disk := record.Disk(st.Servers.Get(r.GetServerId()), record.DiskOf(r))
	return v.GetStorage().GetEncrypted() && !record.AwaitsDisk(r) && !record.BeingRemoved(r) && !disk.GetEncrypted()
}

// placeWarnings warns about two kinds of misplaced replica. One is a replica on a server that lacks
// the required labels, or on a disk that lacks the required encryption.
// The other is a replica that cannot move until the operator moves or flattens
// the clones that depend on it. Other pending moves need no warning.
func placeWarnings(st *catalog.State, v *catalogv1.Volume) []*argonv1.Hint {
	why := CloneBlocker(st, v)
	for _, r := range v.GetReplicas() {
		s := st.Servers.Get(r.GetServerId())
		if why == nil && s != nil && !record.BeingRemoved(r) && (Exposed(st, v, r) || !record.MayHold(s, v.GetStorage())) {
			why = describePendingMove(st, r)
		}
	}
	if why == nil {
		return nil
	}
	return []*argonv1.Hint{record.PrefixHint(fmt.Sprintf("volume %s is misplaced: ", v.GetMeta().GetName()), why)}
}

func remedy(action argonv1.RemedyAction, kind, name, argument string) *argonv1.Remedy {
	return &argonv1.Remedy{Action: action, Kind: kind, Name: name, Argument: argument}
}
