package placement

import (
	"maps"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// zones assigns numbers to failure domains. Nested zones are written as paths, such as
// hall-1/rack-3, where the loss of hall-1 includes rack-3. Servers without a zone count as one
// zone.
type zones struct {
	numbers map[string]int32
	// within lists, for each zone, the zones that contain it, from the outermost one down to the
	// zone itself.
	within [][]int32
}

// number returns a zone's number, assigning one if necessary.
func (z *zones) number(name string) int32 {
	if n, known := z.numbers[name]; known {
		return n
	}
	var path []int32
	if i := strings.LastIndexByte(name, '/'); i > 0 {
		path = append(path, z.within[z.number(name[:i])]...)
	}
	if z.numbers == nil {
		z.numbers = map[string]int32{}
	}
	n := int32(len(z.within))
	z.numbers[name] = n
	z.within = append(z.within, append(path, n))
	return n
}

func (z *zones) clone() *zones {
	return &zones{numbers: maps.Clone(z.numbers), within: slices.Clone(z.within)}
}

// spread counts, per zone, the replicas or workloads that should be spread across zones.
type spread struct {
	zones *zones
	// The total field counts the replicas or workloads in each zone, including its subzones. The
	// direct field is the same count without the subzones.
	total, direct []int32
}

func (s *spread) add(zone int32, n int32) {
	if missing := len(s.zones.within) - len(s.total); missing > 0 {
		s.total = append(s.total, make([]int32, missing)...)
		s.direct = append(s.direct, make([]int32, missing)...)
	}
	for _, z := range s.zones.within[zone] {
		s.total[z] += n
	}
	s.direct[zone] += n
}

// crowding returns a score for how many of the counted replicas or workloads are already in the
// given zone or in its enclosing zones. The result equals that of record.Crowding, but is computed
// from per-zone counts.
func (s *spread) crowding(zone int32) (sum uint64) {
	path := s.zones.within[zone]
	for i := range record.NestedZones {
		n := countOf(s.direct, zone)
		if i < len(path) {
			n = countOf(s.total, path[i])
		}
		sum = sum<<16 | uint64(min(max(0, n), 1<<16-1))
	}
	return sum
}

// countOf returns the count of a zone, or 0 if the zone was added after counts was allocated.
func countOf(counts []int32, zone int32) int32 {
	if int(zone) < len(counts) {
		return counts[zone]
	}
	return 0
}
