package balance

import (
	"slices"
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file finds what lies against a rule for places, as there was no better place when it was put there.

const (
	// mendHope has such things tried before others.
	mendHope = 1000
	// fillsTo is how much of a disk may be used after a replica has come for the sake of zones. Else a
	// rack that has one server yet would get a replica of everything, until that is full.
	fillsTo = 0.8
	// zonesOfZone is how many zones in each one are compared. A volume has two other replicas at most,
	// so one of three has none.
	zonesOfZone = 3
)

// huddled reports whether there is a zone in which a replica would be further from the others.
func (b *balance) huddled(v *argonv1.Volume, from string) bool {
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
		b.spent += thingEffort
		return record.Crowding(zone, others) < now
	})
}

// openZones are some of those that take replicas: enough that the best for any volume is among them.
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
		if !l.Keeps || l.Disk >= fillsTo || seen[zone] {
			continue
		}
		seen[zone] = true
		outer := ""
		for part := range strings.SplitSeq(zone, "/") {
			if !slices.Contains(within[outer], part) {
				if len(within[outer]) == zonesOfZone {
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

// bears reports whether a server can have a replica for the sake of zones. Thin volumes grow, so it is
// not promised more than it has, unless the other one is.
func (b *balance) bears(v *argonv1.Volume, r *argonv1.Replica, to string) bool {
	l, comes := &b.loads[b.place[to]], b.ofReplica(v, r, to)
	return l.Disk+comes[disk] <= fillsTo && l.Promised+comes[promised] <= max(1, b.loads[b.place[r.GetServerId()]].Promised)
}

// rulesOf are the words that tie a machine's place to that of others, as MachinesAlike knows them.
func rulesOf(m *argonv1.Machine) (keys []string) {
	if word := m.GetSpec().GetAntiAffinity(); word != "" {
		keys = append(keys, "anti-affinity/"+word)
	}
	if word := m.GetSpec().GetAffinity(); word != "" {
		keys = append(keys, "affinity/"+word)
	}
	return keys
}

// astray names the rule that a machine may keep better elsewhere; empty: there is none.
func (b *balance) astray(m *argonv1.Machine) string {
	from := m.GetAssignment().GetServerId()
	for _, key := range rulesOf(m) {
		rule, _, _ := strings.Cut(key, "/")
		for o := range b.st.MachinesAlike(key) {
			b.spent += thingEffort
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
