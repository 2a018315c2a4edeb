package layout

import (
	"iter"
	"reflect"
	"slices"
	"strings"
)

// This file tracks a network's members. Changes are stored as an overlay on the earlier list, so
// their cost does not depend on the network's size.

// maxUpdates is the number of overlay entries above which the member list is rebuilt.
const mostLater = 2000

// All iterates over the network's current interfaces.
func (n Network) All() iter.Seq[Member] {
	return func(yield func(Member) bool) {
		for _, m := range n.Members {
			if _, changed := n.later(m.MAC); !changed && !yield(m) {
				return
			}
		}
		for _, m := range n.Later {
			if m.Machine != "" && !yield(m) {
				return
			}
		}
	}
}

// LocalMembers returns the interfaces that have a device on this server.
func (n Network) Here() (list []Member) {
	for _, m := range n.Members[:n.far()] {
		if _, changed := n.later(m.MAC); !changed {
			list = append(list, m)
		}
	}
	for _, m := range n.Later {
		if m.Tap != "" {
			list = append(list, m)
		}
	}
	return list
}

// firstRemote returns the index of the first member without a local device.
func (n Network) far() int {
	if i := slices.IndexFunc(n.Members, func(m Member) bool { return m.Tap == "" }); i >= 0 {
		return i
	}
	return len(n.Members)
}

func byMAC(m Member, mac string) int { return strings.Compare(m.MAC, mac) }

// findUpdate returns the index at which Updates has an interface or would have it, and whether it
// does.
func (n Network) later(mac string) (int, bool) {
	if len(n.Later) == 0 {
		return 0, false
	}
	return slices.BinarySearchFunc(n.Later, mac, byMAC)
}

// member returns the current entry for a MAC address. Its Machine is empty if there is no such
// interface.
func (n Network) member(mac string) Member {
	if i, changed := n.later(mac); changed {
		return n.Later[i]
	}
	far := n.far()
	for _, some := range [][]Member{n.Members[:far], n.Members[far:]} {
		if i, there := slices.BinarySearchFunc(some, mac, byMAC); there {
			return some[i]
		}
	}
	return Member{MAC: mac}
}

// addUpdates records new entries for interfaces, without modifying the value that n was copied
// from.
func (n *Network) note(news map[string]Member) {
	n.Later = slices.Clone(n.Later)
	for mac, m := range news {
		if reflect.DeepEqual(n.member(mac), m) {
			continue
		}
		if i, changed := slices.BinarySearchFunc(n.Later, mac, byMAC); changed {
			n.Later[i] = m
		} else {
			n.Later = slices.Insert(n.Later, i, m)
		}
	}
}

// Since returns the old and new entries of the interfaces that have changed since an earlier value
// of the same network. ok is false if the two values do not share a member list, in which case
// anything may have changed.
func (n Network) Since(old Network) (were, are []Member, ok bool) {
	if len(n.Members) == 0 || len(n.Members) != len(old.Members) || &n.Members[0] != &old.Members[0] {
		return nil, nil, false
	}
	for _, list := range [][]Member{old.Later, n.Later} {
		for _, m := range list {
			were, are = append(were, old.member(m.MAC)), append(are, n.member(m.MAC))
		}
	}
	return were, are, true
}
