package rpc

import (
	"strings"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
)

// lying adds a volume of 10 GiB that is in sync on some disks, written SERVER/DISK.
func lying(st *catalog.State, name string, disks ...string) *argonv1.Volume {
	v := &argonv1.Volume{Meta: &argonv1.Meta{Id: name, Name: name}, SizeBytes: 10 << 30, Epoch: 1, ReplicasWanted: uint32(len(disks))}
	for i, at := range disks {
		server, disk, _ := strings.Cut(at, "/")
		v.Replicas = append(v.Replicas, &argonv1.Replica{Id: uint32(i + 1), ServerId: server, Disk: disk, State: inSync})
	}
	st.Volumes.Put(name, v)
	return v
}
