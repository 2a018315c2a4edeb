package layout

import (
	"iter"
	"reflect"
	"slices"
	"strings"
)

// This file tracks a network's members, which are its machine interfaces. Changes are kept in a
// separate list of updates that overrides the member list, so the cost of a change does not depend
// on the network's size.

// maxUpdates is the number of entries in Network.Updates above which the member list is rebuilt.
const maxUpdates = 2000

// All iterates over the network's current interfaces.
func (n Network) All() iter.Seq[Member] {
	return func(yield func(Member) bool) {
		for _, m := range n.Members {
			if _, changed := n.findUpdate(m.MAC); !changed && !yield(m) {
				return
			}
		}
		for _, m := range n.Updates {
			if m.Machine != "" && !yield(m) {
				return
			}
		}
	}
}

// LocalMembers returns the interfaces that have a device on this server.
func (n Network) LocalMembers() (list []Member) {
	for _, m := range n.Members[:n.firstRemote()] {
		if _, changed := n.findUpdate(m.MAC); !changed {
			list = append(list, m)
		}
	}
	for _, m := range n.Updates {
		if m.Tap != "" {
			list = append(list, m)
		}
	}
	return list
}

// firstRemote returns the index in Members of the first interface that has no device on this
// server.
func (n Network) firstRemote() int {
	if i := slices.IndexFunc(n.Members, func(m Member) bool { return m.Tap == "" }); i >= 0 {
		return i
	}
	return len(n.Members)
}

func byMAC(m Member, mac string) int { return strings.Compare(m.MAC, mac) }

// findUpdate searches Updates for a MAC address. It returns the entry's index, or the index at
// which to insert it, and reports whether the entry exists.
func (n Network) findUpdate(mac string) (int, bool) {
	if len(n.Updates) == 0 {
		return 0, false
	}
	return slices.BinarySearchFunc(n.Updates, mac, byMAC)
}

// member returns the current entry for a MAC address. Its Machine is empty if there is no such
// interface.
func (n Network) member(mac string) Member {
	if i, changed := n.findUpdate(mac); changed {
		return n.Updates[i]
	}
	far := n.firstRemote()
	for _, some := range [][]Member{n.Members[:far], n.Members[far:]} {
		if i, there := slices.BinarySearchFunc(some, mac, byMAC); there {
			return some[i]
		}
	}
	return Member{MAC: mac}
}

// addUpdates records new entries for interfaces. It clones Updates first, so other copies of the
// Network are not affected.
func (n *Network) addUpdates(updates map[string]Member) {
	n.Updates = slices.Clone(n.Updates)
	for mac, m := range updates {
		if reflect.DeepEqual(n.member(mac), m) {
			continue
		}
		if i, changed := slices.BinarySearchFunc(n.Updates, mac, byMAC); changed {
			n.Updates[i] = m
		} else {
			n.Updates = slices.Insert(n.Updates, i, m)
		}
	}
}

// Since compares n with an earlier version of the same network. It returns the old and the new
// entry of each interface that has changed. The boolean result is false if the two versions do not
// share the same Members slice. In that case anything may have changed.
func (n Network) Since(old Network) (were, are []Member, ok bool) {
	if len(n.Members) == 0 || len(n.Members) != len(old.Members) || &n.Members[0] != &old.Members[0] {
		return nil, nil, false
	}
	for _, list := range [][]Member{old.Updates, n.Updates} {
		for _, m := range list {
			were, are = append(were, old.member(m.MAC)), append(are, n.member(m.MAC))
		}
	}
	return were, are, true
}
