package catalog

import (
	"fmt"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

// This file has what records have to themselves among all others, beside their names:
// addresses, and the numbers of networks. Each is a key below uniquePrefix, whose value
// is the record's id. It is written with the record and deleted with it. Only PutMachine
// and PutNetwork change it in between.
//
// Two calls that take the same at once meet at the key. One of them begins anew, from a
// state that shows what the other has: ErrConflict, as with a record.

// claims say so of the records of a kind. Any of the functions may be nil.
type claims[T any] struct {
	// own are the keys that a record has, below uniquePrefix.
	own func(T) []string
	// needs are the keys of the records without which one can't be made.
	needs func(T) []string
	// usedBelow is where others have keys as long as they need the record: while there
	// is one, it can't be deleted.
	usedBelow func(T) string
}

// claiming declares the unique values, such as addresses, that the records of a kind reserve.
func (t descriptor[T]) claiming(c claims[T]) descriptor[T] {
	t.claims = c
	return t
}

// addressesOf is where the addresses of a network are, as claims.
func addressesOf(networkID string) string { return "address/" + networkID + "/" }

func networkClaims() claims[*argonv1.Network] {
	return claims[*argonv1.Network]{
		own: func(n *argonv1.Network) []string {
			keys := []string{"network-number/" + strconv.FormatUint(uint64(n.GetVni()), 10)}
			if lan := n.GetSpec().GetBridged(); lan != nil {
				keys = append(keys, fmt.Sprintf("lan/%s/%d", lan.GetBridge(), lan.GetVlan()))
			}
			return keys
		},
		usedBelow: func(n *argonv1.Network) string { return addressesOf(n.GetMeta().GetId()) },
	}
}

// machineClaims: hardware addresses are unique in a network, as IP addresses are.
func machineClaims() claims[*argonv1.Machine] {
	return claims[*argonv1.Machine]{
		own: func(m *argonv1.Machine) (keys []string) {
			for _, n := range m.GetSpec().GetNetworks() {
				if n.GetNetworkId() == "" {
					continue
				}
				for _, address := range append([]string{n.GetMac()}, n.GetAddresses()...) {
					keys = append(keys, addressesOf(n.GetNetworkId())+address)
				}
			}
			return keys
		},
		needs: func(m *argonv1.Machine) (keys []string) {
			for _, n := range m.GetSpec().GetNetworks() {
				if key := networks.key(n.GetNetworkId()); n.GetNetworkId() != "" && !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
			return keys
		},
	}
}

// addressClaims: an address that follows a machine is no other's. Servers hold it for all
// their networks, so it is unique among those of all.
func addressClaims() claims[*argonv1.FloatingIP] {
	return claims[*argonv1.FloatingIP]{
		own: func(a *argonv1.FloatingIP) (keys []string) {
			for _, ip := range a.GetSpec().GetIps() {
				keys = append(keys, addressesOf(a.GetSpec().GetNetworkId())+ip, "follows/"+ip)
			}
			return keys
		},
		needs: func(a *argonv1.FloatingIP) []string {
			return []string{networks.key(a.GetSpec().GetNetworkId()), machines.key(a.GetSpec().GetTo().GetMachineId())}
		},
	}
}

// changeClaims adds what happens to what a record has to itself when it is made or deleted.
func (t descriptor[T]) changeClaims(c *change, r T, v verb) {
	if below := t.claims.usedBelow; below != nil && v == deleting {
		c.guards = append(c.guards, guard{key: uniquePrefix + below(r), below: true, refused: conflict})
	}
	switch v {
	case creating:
		c.claim(t.id(r), t.claimed(r), claimed{})
	case deleting:
		c.claim(t.id(r), claimed{}, t.claimed(r))
	}
}

// claimed is what one record has to itself and needs, as keys; see claims.
type claimed struct{ own, needs []string }

func (t descriptor[T]) claimed(r T) (has claimed) {
	if t.claims.own != nil {
		has.own = t.claims.own(r)
	}
	if t.claims.needs != nil {
		has.needs = t.claims.needs(r)
	}
	return has
}

// claim adds what a record is to have that it had not, and the other way round.
func (c *change) claim(id string, has, had claimed) {
	for _, key := range has.needs {
		if !slices.Contains(had.needs, key) {
			c.guards = append(c.guards, guard{key: key, present: true, refused: conflict})
		}
	}
	for _, key := range had.own {
		if !slices.Contains(has.own, key) {
			c.ops = append(c.ops, clientv3.OpDelete(uniquePrefix+key))
		}
	}
	for _, key := range has.own {
		if !slices.Contains(had.own, key) {
			c.guards = append(c.guards, guard{key: uniquePrefix + key, refused: conflict})
			c.ops = append(c.ops, clientv3.OpPut(uniquePrefix+key, id))
		}
	}
}

func conflict(*mvccpb.KeyValue) error { return ErrConflict }
