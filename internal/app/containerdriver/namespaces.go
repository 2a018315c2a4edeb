package containerdriver

import (
	"errors"
	"fmt"
	"os"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

// namespaces holds the namespaces of a shim, which need cleaning up after its container has exited.
// They cannot be opened through /proc any more once the shim has been killed.
type namespaces struct {
	pid     int
	network *os.File
	// mounts is nil unless the container mounts shares.
	mounts *os.File
}

// openNamespaces opens the namespaces of the shim with this PID. The caller must call release.
func openNamespaces(pid int, hasShares bool) (_ *namespaces, err error) {
	s := &namespaces{pid: pid}
	if s.network, err = os.Open(fmt.Sprintf("/proc/%d/ns/net", pid)); err != nil {
		return nil, fmt.Errorf("open the container's network namespace: %w", err)
	}
	if !hasShares {
		return s, nil
	}
	if s.mounts, err = os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid)); err != nil {
		return nil, errors.Join(fmt.Errorf("open the container's mount namespace: %w", err), s.network.Close())
	}
	return s, nil
}

// awaitExit waits until done is closed, and keeps a dead share from delaying that.
func (s *namespaces) awaitExit(done <-chan struct{}) {
	if s != nil && s.mounts != nil {
		s.abortOnceKilled(done)
	}
	<-done
}

// release unmounts the shares of a container that has exited, and deletes its NICs. Closing TCP
// connections and NFS clients keep a network namespace alive for minutes if their peer is gone. Its
// NICs would then answer for the instance's address, and block the next container's NICs. release
// does nothing if s is nil.
func (s *namespaces) release() {
	if s == nil {
		return
	}
	defer s.network.Close()
	if s.mounts != nil {
		s.unmountShares()
	}
	if isServerNetwork(s.network) {
		return
	}
	inside, err := netlink.NewHandleAt(netns.NsHandle(s.network.Fd()), unix.NETLINK_ROUTE)
	if err != nil {
		return // the NICs disappear with the namespace
	}
	defer inside.Close()
	links, _ := inside.LinkList()
	for _, l := range links {
		if l.Type() == "veth" {
			_ = inside.LinkDel(l)
		}
	}
}

// isServerNetwork reports whether a network namespace may be the daemon's own.
func isServerNetwork(ns *os.File) bool {
	own, ownErr := os.Stat("/proc/self/ns/net")
	other, err := ns.Stat()
	return ownErr != nil || err != nil || os.SameFile(own, other)
}
