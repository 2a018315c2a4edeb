package balance

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/argon-cluster/argon/internal/catalog"
)

// This file says how much may move at once, and how fast.

// Limits are how many things may be on their way at the same time; 0: any.
type Limits struct {
	// OfServer counts what leaves a server or goes there, OfLink the same of a zone: its servers share
	// what leads to the others.
	OfServer, OfLink int
}

// Traffic counts what is on its way.
type Traffic struct {
	st             *catalog.State
	servers, links map[string]int
}

// NewTraffic has counted nothing yet.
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

// Allows reports whether one more move is within limits.
func (t *Traffic) Allows(m Move, l Limits) bool {
	return !t.full(m.From, l) && !t.full(m.To, l) && !t.jammed(t.zone(m.sender()), t.zone(m.To), l)
}

func (t *Traffic) full(serverID string, l Limits) bool {
	return l.OfServer > 0 && t.servers[serverID] >= l.OfServer
}

func (t *Traffic) jammed(from, to string, l Limits) bool {
	return l.OfLink > 0 && slices.ContainsFunc(links(from, to), func(zone string) bool { return t.links[zone] >= l.OfLink })
}

func (t *Traffic) zone(serverID string) string { return t.st.Servers.Get(serverID).GetZone() }

// sender is the server that the bytes come from: a new replica gets them from the holder.
func (m Move) sender() string { return cmp.Or(m.Volume.GetAttachment().GetServerId(), m.From) }

// links are the zones that are left and entered on the way from one to another.
func links(from, to string) (zones []string) {
	for _, ends := range [][2]string{{from, to}, {to, from}} {
		for zone := ends[0]; zone != "" && !strings.HasPrefix(ends[1]+"/", zone+"/"); zone = zone[:max(0, strings.LastIndexByte(zone, '/'))] {
			zones = append(zones, zone)
		}
	}
	return zones
}

// fullServers are the places of those that nothing more is to leave, or to go to, now.
func (b *balance) fullServers() (places []int) {
	for id := range b.traffic.servers {
		if i, known := b.place[id]; known && b.traffic.full(id, b.Limits) {
			places = append(places, i)
		}
	}
	return places
}

// barredFor are the places, in order, of the servers that one is to send nothing to now.
func (b *balance) barredFor(sender string) []int {
	from := b.zone(sender)
	if places, known := b.barred[from]; known {
		return places
	}
	places := b.fullServers()
	for _, id := range b.Resting {
		if i, known := b.place[id]; known {
			places = append(places, i)
		}
	}
	if b.OfLink > 0 && slices.ContainsFunc(slices.Collect(maps.Values(b.traffic.links)), func(n int) bool { return n >= b.OfLink }) {
		b.spent += len(b.loads)
		jammed := map[string]bool{}
		for i := range b.loads {
			to := b.loads[i].Server.GetZone()
			is, known := jammed[to]
			if !known {
				is = b.traffic.jammed(from, to, b.Limits)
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

// Pace keeps servers from being filled faster than at a rate, on average: after a move, the next one
// to the same server waits for as long as this one would take at that rate. The zero value is ready.
type Pace struct {
	// ahead is by how many bytes each server was ahead of the rate at an instant. They are not made a
	// time, so that another rate counts at once.
	ahead map[string]float64
	at    time.Time
}

// Resting lets time pass, and returns the servers that are ahead. A rate of 0 is no limit.
func (p *Pace) Resting(now time.Time, bytesPerSecond uint64) (serverIDs []string) {
	due := max(0, now.Sub(p.at).Seconds()) * float64(bytesPerSecond)
	p.at = now
	for id := range p.ahead {
		if p.ahead[id] -= due; p.ahead[id] <= 0 || bytesPerSecond == 0 {
			delete(p.ahead, id)
		}
	}
	return slices.Collect(maps.Keys(p.ahead))
}

// Add counts a move that begins.
func (p *Pace) Add(m Move) {
	if p.ahead == nil {
		p.ahead = map[string]float64{}
	}
	p.ahead[m.To] += float64(m.Bytes)
}
