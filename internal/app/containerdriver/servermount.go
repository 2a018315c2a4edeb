package containerdriver

import (
	"slices"
	"time"

	"github.com/argon-cluster/argon/internal/app/container"
)

// remountInterval is how often a server's mount is restored if something has unmounted it.
const remountInterval = 5 * time.Second

// mountOnServer mounts a container's share at a path on the server. An empty path means no mount.
func (h *Hypervisor) mountOnServer(c *container.Container, path string) error {
	if path == "" {
		return nil
	}
	return h.opts.ServerMounts.Attach(c.ID(), c.PID(), container.ShareDir(0), path)
}

// keepOnServer keeps a container's share mounted on the server until the container has exited.
func (h *Hypervisor) keepOnServer(c *container.Container, path string) {
	defer h.unmountFromServer(c.ID())
	for failing := false; ; {
		select {
		case <-c.Done():
			return
		case <-time.After(remountInterval):
		}
		err := h.mountOnServer(c, path)
		if err != nil && !failing {
			h.opts.Log.Warn("failed to restore a share's mount; retrying", "err", err)
		}
		failing = err != nil
	}
}

func (h *Hypervisor) unmountFromServer(id string) {
	if err := h.opts.ServerMounts.Detach(id); err != nil {
		h.opts.Log.Warn("failed to unmount a share", "err", err)
	}
}

// unmountOrphans removes the mounts of containers that exited while no daemon was running.
func (h *Hypervisor) unmountOrphans(mounted, running []string) {
	for _, id := range mounted {
		if !slices.Contains(running, id) {
			h.unmountFromServer(id)
		}
	}
}
