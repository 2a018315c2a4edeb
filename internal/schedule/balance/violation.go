package balance

import (
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file finds replicas and machines that violate a placement rule because no better server was
// available when they were placed.

const (
	// violationBonus makes rule violations sort before other candidates.
	violationBonus = 1000
	// zoneFillLimit is the maximum disk utilization after a replica is moved for zone diversity.
	// Without it, a rack with a single server would receive a replica of every volume until its
	// disk was full.
	zoneFillLimit = 0.8
	// maxSubzones is the number of subzones compared within each zone. Three are enough to find a
	// subzone without a replica of the volume, because a replica that moves leaves at most two
	// other replicas.
	maxSubzones = 3
)

// canSpread reports whether moving the volume's replica from the given server to another zone could
// put it further from the volume's other replicas.
func (b *balance) canSpread(v *catalogv1.Volume, from string) bool {
	if len(b.openZones()) == 0 || len(b.zones) == 1 && b.zones[0] == b.zone(from) {
		return false
	}
	var others []string
	for _, r := range v.GetReplicas() {
		if r.GetServerId() != from {
			others = append(others, b.zone(r.GetServerId()))
		}
	}
	now := record.Crowding(b.zone(from), others)
	return now > 0 && slices.ContainsFunc(b.zones, func(zone string) bool {
		b.spent += objectEffort
		return record.Crowding(zone, others) < now
	})
}

// openZones returns some of the zones that accept replicas. It returns enough of them that the best
// zone for any volume is included.
func (b *balance) openZones() []string {
	if b.zones != nil {
		return b.zones
	}
	b.zones = []string{}
	b.spent += len(b.loads)
	seen, within := map[string]bool{}, map[string][]string{}
next:
	for i := range b.loads {
		l := &b.loads[i]
		zone := l.Server.GetZone()
		if !l.Keeps || l.Disk >= zoneFillLimit || seen[zone] {
			continue
		}
		seen[zone] = true
		outer := ""
		for part := range strings.SplitSeq(zone, "/") {
			if !slices.Contains(within[outer], part) {
				if len(within[outer]) == maxSubzones {
					continue next
				}
				within[outer] = append(within[outer], part)
			}
			outer += part + "/"
		}
		b.zones = append(b.zones, zone)
	}
	return b.zones
}

// fitsForSpread reports whether a server has the capacity for a replica that moves for zone
// diversity. Thin volumes grow, so the move must not overcommit the target's disk space. If the
// source is already overcommitted, the target may be overcommitted up to the same degree.
func (b *balance) fitsForSpread(v *catalogv1.Volume, r *argonv1.Replica, to string) bool {
	l, comes := &b.loads[b.indexByID[to]], b.ofReplica(v, r, to)
	return l.Disk+comes[disk] <= zoneFillLimit && l.Promised+comes[promised] <= max(1, b.loads[b.indexByID[r.GetServerId()]].Promised)
}

// rulesOf returns a machine's affinity and anti-affinity keys in the form that MachinesInGroup
// expects.
func rulesOf(m *catalogv1.Machine) (keys []string) {
	if word := record.AntiAffinityGroup(m); word != "" {
		keys = append(keys, "anti-affinity/"+word)
	}
	if word := record.AffinityGroup(m); word != "" {
		keys = append(keys, "affinity/"+word)
	}
	return keys
}

// violatedRule returns the name of a rule that the machine might satisfy better on another server,
// or "" if there is none.
func (b *balance) violatedRule(m *catalogv1.Machine) string {
	from := m.GetAssignment().GetServerId()
	for _, key := range rulesOf(m) {
		rule, _, _ := strings.Cut(key, "/")
		for o := range b.st.MachinesInGroup(key) {
			b.spent += objectEffort
			on := o.GetAssignment().GetServerId()
			if on == "" || o.GetMeta().GetId() == m.GetMeta().GetId() {
				continue
			}
			if rule == "affinity" && on != from || rule == "anti-affinity" && record.Crowding(b.zone(from), []string{b.zone(on)}) > 0 {
				return rule
			}
		}
	}
	return ""
}
