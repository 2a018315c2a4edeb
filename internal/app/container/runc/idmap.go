package runc

import (
	"slices"
	"strconv"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
)

const (
	// MaxLargeIDs limits the IDs from RangeSize upwards that a container can use. Each takes a line
	// of its uid_map, which must fit in one page.
	MaxLargeIDs = 128
	// firstReservedID is the lowest host ID that Argon gives to machines, sandboxes and containers.
	firstReservedID = 0x7000_0000
)

// LargeIDs returns the IDs from RangeSize upwards that a container needs: those in its USER[:GROUP]
// and its additional groups, and then those that its image uses.
func LargeIDs(user string, groups []string, inImage []uint32) (ids []uint32) {
	add := func(id uint32) {
		if id >= RangeSize && len(ids) < MaxLargeIDs && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	for _, part := range slices.Concat(strings.Split(user, ":"), groups) {
		if id, err := strconv.ParseUint(part, 10, 31); err == nil {
			add(uint32(id))
		}
	}
	for _, id := range inImage {
		add(id)
	}
	return ids
}

// HostUsers maps a container's IDs to the same host IDs, except for those of other workloads.
func HostUsers(large []uint32) (u Users) {
	for _, id := range large {
		if id < firstReservedID {
			u.Large = append(u.Large, specs.LinuxIDMapping{ContainerID: id, HostID: id, Size: 1})
		}
	}
	return u
}

// Mappings returns the container's UID map, which is also its GID map.
func (u Users) Mappings() []specs.LinuxIDMapping {
	return append([]specs.LinuxIDMapping{{HostID: u.First, Size: RangeSize}}, u.Large...)
}

// HostID converts a user or group ID of the container. An unmapped ID counts as the last ordinary ID.
func (u Users) HostID(id uint32) int {
	for _, m := range u.Mappings() {
		if id >= m.ContainerID && id-m.ContainerID < m.Size {
			return int(m.HostID + id - m.ContainerID)
		}
	}
	return int(u.First + RangeSize - 1)
}
