package catalog

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
)

// PutMachine adds an update of machine m to the transaction. The update may change the machine's
// name, addresses and cloud-init data, and releases the old ones. The argument "was" is the machine's
// record before the change. The commit fails with ErrExists if the new name is taken. It fails with ErrConflict
// if an address is taken or a network no longer exists.
func (x *Txn) PutMachine(m, was *catalogv1.Machine) *Txn {
	return machines.replace(x.checkSpec(m), m, was)
}

// PutVolume is like PutMachine, for a volume.
func (x *Txn) PutVolume(v, was *catalogv1.Volume) *Txn { return volumes.replace(x, v, was) }

func (t descriptor[T]) replace(x *Txn, next, previous Record) *Txn {
	r, was := next.(T), previous.(T)
	x.add(r, putting)
	if x.err != nil {
		return x
	}
	c := &x.changes[len(x.changes)-1]
	if from, to := t.nameKeyOf(was), t.nameKeyOf(r); from != to {
		c.guards[len(c.guards)-1] = guard{key: from, value: t.id(r), refused: renamed}
		c.guards = append(c.guards, guard{key: to, refused: taken})
		c.ops = append(c.ops, clientv3.OpDelete(from), clientv3.OpPut(to, t.id(r)))
	}
	c.claim(t.id(r), t.claimed(r), t.claimed(was))
	if t.cloudInit != nil {
		c.part.previousID = t.cloudInit(was).GetContentId()
	}
	return x
}

// SwapVolumeNames adds writes of two volumes of one project, and exchanges their names. It modifies
// both records.
func (x *Txn) SwapVolumeNames(a, b *catalogv1.Volume) *Txn {
	a.Meta.Name, b.Meta.Name = b.Meta.Name, a.Meta.Name
	for _, pair := range [][2]*catalogv1.Volume{{a, b}, {b, a}} {
		v, formerOwner := pair[0], pair[1]
		if x.add(v, putting); x.err != nil {
			break
		}
		c, key := &x.changes[len(x.changes)-1], volumes.nameKeyOf(v)
		c.guards[len(c.guards)-1] = guard{key: key, value: volumes.id(formerOwner), refused: changed}
		c.ops = append(c.ops, clientv3.OpPut(key, volumes.id(v)))
	}
	return x
}
