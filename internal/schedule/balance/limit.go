package balance

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file limits the concurrency and the rate of moves.

// Limits caps the number of concurrent moves. Zero means unlimited.
type Limits struct {
	// PerServer limits the concurrent moves from and to one server. PerLink limits those into and
	// out of one zone, because a zone's servers share an uplink.
	PerServer, PerLink int
}

// Traffic counts the moves in progress.
type Traffic struct {
	st             *catalog.State
	servers, links map[string]int
}

// NewTraffic returns a Traffic without any moves.
func NewTraffic(st *catalog.State) *Traffic {
	return &Traffic{st: st, servers: map[string]int{}, links: map[string]int{}}
}

// Add counts a move.
func (t *Traffic) Add(m Move) {
	t.servers[m.From]++
	if m.To == "" {
		return
	}
	t.servers[m.To]++
	for _, zone := range links(t.zone(m.sender()), t.zone(m.To)) {
		t.links[zone]++
	}
}

// Allows reports whether one more move is within the limits.
func (t *Traffic) Allows(m Move, l Limits) bool {
	return !t.full(m.From, l) && !t.full(m.To, l) && !t.linkFull(t.zone(m.sender()), t.zone(m.To), l)
}

func (t *Traffic) full(serverID string, l Limits) bool {
	return l.PerServer > 0 && t.servers[serverID] >= l.PerServer
}

func (t *Traffic) linkFull(from, to string, l Limits) bool {
	return l.PerLink > 0 && slices.ContainsFunc(links(from, to), func(zone string) bool { return t.links[zone] >= l.PerLink })
}

func (t *Traffic) zone(serverID string) string { return t.st.Servers.Get(serverID).GetZone() }

// sender returns the server that sends the move's data. For a replica of an attached volume, that
// is the volume's primary rather than the move's source server.
func (m Move) sender() string { return cmp.Or(m.Volume.GetAttachment().GetServerId(), m.From) }

// links returns the zones whose uplinks carry traffic between two zones: every zone that contains
// one end but not the other.
func links(from, to string) (zones []string) {
	for _, ends := range [][2]string{{from, to}, {to, from}} {
		for zone := ends[0]; zone != "" &&
			!strings.HasPrefix(ends[1]+"/", zone+"/"); zone = zone[:max(0, strings.LastIndexByte(zone, '/'))] {
			zones = append(zones, zone)
		}
	}
	return zones
}

// fullServers returns the indexes of the servers that have reached their limit of concurrent moves.
func (b *balance) fullServers() (places []int) {
	for id := range b.traffic.servers {
		if i, known := b.indexByID[id]; known && b.traffic.full(id, b.Limits) {
			places = append(places, i)
		}
	}
	return places
}

// blockedTargets returns the sorted indexes of the servers to which sender may not move data now,
// because of a concurrency or rate limit.
func (b *balance) blockedTargets(sender string) []int {
	from := b.zone(sender)
	if places, known := b.barred[from]; known {
		return places
	}
	places := b.fullServers()
	for _, id := range b.Throttled {
		if i, known := b.indexByID[id]; known {
			places = append(places, i)
		}
	}
	if b.PerLink > 0 && slices.ContainsFunc(slices.Collect(maps.Values(b.traffic.links)), func(n int) bool { return n >= b.PerLink }) {
		b.spent += len(b.loads)
		jammed := map[string]bool{}
		for i := range b.loads {
			to := b.loads[i].Server.GetZone()
			is, known := jammed[to]
			if !known {
				is = b.traffic.linkFull(from, to, b.Limits)
				jammed[to] = is
			}
			if is {
				places = append(places, i)
			}
		}
	}
	slices.Sort(places)
	b.barred[from] = slices.Compact(places)
	return b.barred[from]
}

// Pace limits the average rate at which data moves to each server. Each move delays the next move
// to the same server. The delay is the size of the moved data divided by the rate limit. The zero
// value is ready to use.
type Pace struct {
	// ahead holds, for each server, the number of bytes sent to the server in excess of the rate
	// limit. The values are as of the time in the at field. They are bytes instead of durations, so
	// that a new rate limit takes effect immediately.
	ahead map[string]float64
	at    time.Time
}

// Throttled updates p to the given time and returns the servers that have been sent more data than
// the rate limit allows so far. A rate of 0 means unlimited.
func (p *Pace) Throttled(now time.Time, bytesPerSecond uint64) (serverIDs []string) {
	due := max(0, now.Sub(p.at).Seconds()) * float64(bytesPerSecond)
	p.at = now
	for id := range p.ahead {
		if p.ahead[id] -= due; p.ahead[id] <= 0 || bytesPerSecond == 0 {
			delete(p.ahead, id)
		}
	}
	return slices.Collect(maps.Keys(p.ahead))
}

// Add records the start of a move.
func (p *Pace) Add(m Move) {
	if p.ahead == nil {
		p.ahead = map[string]float64{}
	}
	p.ahead[m.To] += float64(m.Bytes)
}
