package catalog

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// This file implements claims. With a claim, a record reserves a unique value other than its name,
// such as an address or a network number. Each claim is an etcd key under uniquePrefix, and the
// key's value is the record's ID. The key is created and deleted together with the record. During
// the record's lifetime, only PutMachine and PutUnchecked change its claims.
//
// Two concurrent calls that claim the same value conflict on the key. One call gets ErrConflict, as
// it would for a conflict on a record. That call then retries from a catalog state that includes
// the other call's claim.

// claims describes which unique values, such as addresses, the records of one kind reserve. Any of
// the functions may be nil.
type claims[T any] struct {
	// own returns the keys of the unique values that a record reserves, relative to uniquePrefix.
	own func(T) []string
	// needs returns the keys of a record's prerequisites: other records that must exist before it
	// can be created.
	needs func(T) []string
	// excludes returns the keys that must be absent when a record gets its name.
	excludes func(T) []string
	// usedBelow returns a key prefix for values that belong to this record but that other records
	// reserve. For example, machines reserve addresses under their network's prefix. This record
	// cannot be deleted while any key exists under the prefix.
	usedBelow func(T) string
	// contents returns full key prefixes that must be empty before the record can be deleted.
	contents func(T) []string
}

// claiming declares the unique values, such as addresses, that the records of a kind reserve.
func (t descriptor[T]) claiming(c claims[T]) descriptor[T] {
	t.claims = c
	return t
}

// addressesOf returns the key prefix under which a network's addresses are reserved.
func addressesOf(networkID string) string { return "address/" + networkID + "/" }

func networkClaims() claims[*catalogv1.Network] {
	return claims[*catalogv1.Network]{
		own: func(n *catalogv1.Network) []string {
			keys := []string{"network-number/" + strconv.FormatUint(uint64(n.GetVni()), 10)}
			if lan := n.GetSpec().GetBridged(); lan != nil {
				keys = append(keys, fmt.Sprintf("lan/%s/%d", lan.GetBridge(), lan.GetVlan()))
			}
			return keys
		},
		usedBelow: func(n *catalogv1.Network) string { return addressesOf(n.GetMeta().GetId()) },
	}
}

// machineClaims makes MAC addresses and IP addresses unique within a network.
func machineClaims() claims[*catalogv1.Machine] {
	return claims[*catalogv1.Machine]{
		own: func(m *catalogv1.Machine) (keys []string) {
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
		needs: func(m *catalogv1.Machine) (keys []string) {
			for _, n := range m.GetSpec().GetNetworks() {
				if key := networks.key(n.GetNetworkId()); n.GetNetworkId() != "" && !slices.Contains(keys, key) {
					keys = append(keys, key)
				}
			}
			return keys
		},
		excludes: func(m *catalogv1.Machine) []string {
			if m.GetInstanceOf() != nil {
				return nil // A singleton's instance has the name of its app.
			}
			return []string{nameKey(KindApp, record.QualifiedName(m))}
		},
	}
}

// appClaims keeps an app from taking a machine's name, since both share one namespace in networks.
func appClaims() claims[*catalogv1.App] {
	return claims[*catalogv1.App]{
		excludes: func(app *catalogv1.App) []string { return []string{nameKey(KindMachine, record.QualifiedName(app))} },
	}
}

// floatingIPClaims makes floating IPs unique. A server answers for a floating IP on every network
// that the server is connected to, so the address must be unique across networks.
func floatingIPClaims() claims[*catalogv1.FloatingIP] {
	return claims[*catalogv1.FloatingIP]{
		own: func(a *catalogv1.FloatingIP) (keys []string) {
			for _, ip := range a.GetSpec().GetIps() {
				keys = append(keys, addressesOf(a.GetSpec().GetNetworkId())+ip, "follows/"+ip)
			}
			return keys
		},
		needs: func(a *catalogv1.FloatingIP) []string {
			keys := []string{networks.key(a.GetSpec().GetNetworkId())}
			if id := a.GetSpec().GetTo().GetMachineId(); id != "" {
				keys = append(keys, machines.key(id))
			}
			return keys
		},
	}
}

// changeClaims adds operations to c for a record's unique values, such as addresses. The operations
// reserve the values when the record is created, and release them when it is deleted.
func (t descriptor[T]) changeClaims(c *change, r T, v verb) {
	switch v {
	case creating:
		c.guards = append(c.guards, projectGuards(t.projectOf(r))...)
		c.claim(t.id(r), t.claimed(r), claimed{})
	case deleting:
		if t.claims.usedBelow != nil {
			c.guards = append(c.guards, noKeyUnder(uniquePrefix+t.claims.usedBelow(r)))
		}
		if t.claims.contents != nil {
			for _, prefix := range t.claims.contents(r) {
				c.guards = append(c.guards, noKeyUnder(prefix))
			}
		}
		c.claim(t.id(r), claimed{}, t.claimed(r))
	}
}

// claimed holds the keys of the unique values that one record reserves, and the keys of the records
// that it depends on. See the claims type.
type claimed struct{ own, needs, excludes []string }

func (t descriptor[T]) claimed(r T) (has claimed) {
	if t.claims.own != nil {
		has.own = t.claims.own(r)
	}
	if t.claims.needs != nil {
		has.needs = t.claims.needs(r)
	}
	if t.claims.excludes != nil {
		has.excludes = t.claims.excludes(r)
	}
	return has
}

// claim adds the operations that reserve a record's new unique values, such as addresses, and
// release its old ones.
func (c *change) claim(id string, has, had claimed) {
	for _, key := range has.needs {
		if !slices.Contains(had.needs, key) {
			c.guards = append(c.guards, guard{key: key, present: true, refused: conflict})
		}
	}
	for _, key := range has.excludes {
		if !slices.Contains(had.excludes, key) {
			c.guards = append(c.guards, guard{key: key, refused: taken})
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

// Claims returns the names and other unique values that the records use. It maps the etcd key of
// each value to the IDs of the records that use it. A consistent state has one ID per key.
func (st *State) Claims() map[string][]string {
	claims := map[string][]string{}
	for _, k := range stateKinds {
		k.addClaims(st, claims)
	}
	return claims
}

func (t descriptor[T]) addClaims(st *State, claims map[string][]string) {
	if t.nameOf == nil {
		return
	}
	for id, r := range t.records(st).All() {
		name := t.nameKeyOf(r)
		claims[name] = append(claims[name], id)
		for _, key := range t.claimed(r).own {
			claims[uniquePrefix+key] = append(claims[uniquePrefix+key], id)
		}
	}
}

// Reservations returns the names and other unique values that were reserved at a revision. It maps
// the etcd key of each value to the ID of a record, and must agree with State.Claims.
func (s *Store) Reservations(ctx context.Context, revision int64) (map[string]string, error) {
	reserved := map[string]string{}
	for _, prefix := range []string{namesPrefix, uniquePrefix} {
		res, err := s.etcd.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(revision))
		if err != nil {
			return nil, fmt.Errorf("catalog: read %s: %w", prefix, err)
		}
		for _, kv := range res.Kvs {
			reserved[string(kv.Key)] = string(kv.Value)
		}
	}
	return reserved, nil
}
