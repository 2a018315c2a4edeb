package backend

import (
	"context"
	"fmt"
	"slices"

	peerv1 "github.com/argon-cluster/argon/api/argon/peer/v1"
	"github.com/argon-cluster/argon/internal/agent"
	"github.com/argon-cluster/argon/internal/agent/guestfiles"
	"github.com/argon-cluster/argon/internal/agent/machine"
	"github.com/argon-cluster/argon/internal/share/hostmount"
)

// Host lists the resources that this server holds for workloads and volumes.
type Host struct {
	Agent  *agent.Agent
	Dirs   guestfiles.Dirs
	Mounts *hostmount.Table
	// VolumeSockets returns the IDs of the volumes that have a socket.
	VolumeSockets func() []string
}

// Resources implements resource.Env.HostResources. It asks the drivers and the file system, because the
// agent's own tables cannot list a resource that the agent has lost track of.
func (h Host) Resources(ctx context.Context) (list []*peerv1.HostResource, err error) {
	add := func(t peerv1.HostResourceType, ownerID string, replicaID uint32) {
		list = append(list, &peerv1.HostResource{Type: t, OwnerId: ownerID, ReplicaId: replicaID})
	}
	for _, id := range h.Mounts.IDs() {
		add(peerv1.HostResourceType_HOST_RESOURCE_TYPE_MOUNT, machine.MachineOf(id), 0)
	}
	guests, err := h.Agent.Hypervisors.Guests(ctx)
	if err != nil {
		return nil, fmt.Errorf("list guests: %w", err)
	}
	for id := range guests {
		add(peerv1.HostResourceType_HOST_RESOURCE_TYPE_PROCESS, machine.MachineOf(id), 0)
	}
	for _, id := range slices.Concat(h.Dirs.Machines(), h.VolumeSockets()) {
		add(peerv1.HostResourceType_HOST_RESOURCE_TYPE_SOCKET, id, 0)
	}
	for volumeID, replicas := range h.Agent.Replicas.List() {
		for _, id := range replicas {
			add(peerv1.HostResourceType_HOST_RESOURCE_TYPE_REPLICA, volumeID, id)
		}
	}
	return list, nil
}
