package placement

import (
	"maps"
	"slices"
	"strings"

	"github.com/argon-cluster/argon/internal/catalog/record"
)

// zones numbers failure domains. One that lies in another is written behind it, such as
// hall-1/rack-3: then the loss of hall-1 is one of rack-3, too. Servers without a zone
// count as one zone.
type zones struct {
	numbers map[string]int32
	// within are the zones that each lies in, from the outermost to itself.
	within [][]int32
}

// number is that of a zone, which is given one if it has none.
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

// spread counts how many of some things that are to lie apart each zone has.
type spread struct {
	zones *zones
	// in are those in each zone and those within it, just those in no other one within it.
	in, just []int32
}

func (s *spread) add(zone int32, n int32) {
	if missing := len(s.zones.within) - len(s.in); missing > 0 {
		s.in = append(s.in, make([]int32, missing)...)
		s.just = append(s.just, make([]int32, missing)...)
	}
	for _, z := range s.zones.within[zone] {
		s.in[z] += n
	}
	s.just[zone] += n
}

// crowding is what record.Crowding says, without going through all of them.
func (s *spread) crowding(zone int32) (sum uint64) {
	path := s.zones.within[zone]
	for i := range record.NestedZones {
		n := countOf(s.just, zone)
		if i < len(path) {
			n = countOf(s.in, path[i])
		}
		sum = sum<<16 | uint64(min(max(0, n), 1<<16-1))
	}
	return sum
}

// countOf is that of a zone, which may be newer than the counts.
func countOf(counts []int32, zone int32) int32 {
	if int(zone) < len(counts) {
		return counts[zone]
	}
	return 0
}
