package containerdriver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/argon-cluster/argon/internal/app/container"
	"github.com/argon-cluster/argon/internal/host/nsenter"
	"github.com/argon-cluster/argon/internal/share"
	"github.com/argon-cluster/argon/internal/share/firewall"
	"github.com/argon-cluster/argon/internal/share/nfsmount"
)

// A hard NFS mount waits forever for its server. This file ensures that an unreachable share
// neither keeps a killed container alive nor delays the container's replacement.

const (
	// abortInterval is how often a container with shares is checked for having been killed.
	abortInterval = 250 * time.Millisecond
	// unmountTimeout is how long an exited container's NFS client may try to end its session.
	unmountTimeout = 2 * time.Second
)

// hasShareMounts reports whether the container of the shim with this PID has mounted a share.
func hasShareMounts(pid int) bool {
	_, err := os.Lstat(fmt.Sprintf("/proc/%d/root%s", pid, container.SharesDir))
	return err == nil
}

// restrictToRoot keeps the container's ordinary users from connecting to the file servers.
func (s *namespaces) restrictToRoot() error {
	if err := firewall.RestrictToRoot(int(s.network.Fd())); err != nil {
		return fmt.Errorf("restrict the container's access to its shares: %w", err)
	}
	return nil
}

// abortOnceKilled fails the container's NFS requests from the time that its shim is killed, until
// done is closed. Until the shim is killed, writes keep waiting for the share to return.
func (s *namespaces) abortOnceKilled(done <-chan struct{}) {
	tick := time.NewTicker(abortInterval)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
		}
		if _, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/mnt", s.pid)); err != nil {
			_ = nsenter.Do(s.mounts, abortShares) // repeated until the container is gone
		}
	}
}

// abortShares aborts the requests of every share in a shim's mount namespace. It spares host paths, which can be in one
// of the host's own NFS mounts.
func abortShares() error {
	entries, err := os.ReadDir(container.SharesDir)
	for _, e := range entries {
		if e.IsDir() && filepath.Ext(e.Name()) != container.ExternalSuffix(share.HostPath) {
			err = errors.Join(err, nfsmount.Abort(filepath.Join(container.SharesDir, e.Name())))
		}
	}
	return err
}

// unmountShares drops the last reference to the mounts of a container that has exited.
func (s *namespaces) unmountShares() {
	unmounted := make(chan struct{})
	go func() { // Nothing waits for this goroutine if the share is unreachable. The kernel's timeouts end it.
		defer close(unmounted)
		_ = s.mounts.Close()
	}()
	select {
	case <-unmounted:
	case <-time.After(unmountTimeout):
	}
}
