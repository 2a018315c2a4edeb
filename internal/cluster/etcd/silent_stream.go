package etcd

import (
	"errors"
	"fmt"
	"net/url"
	"os"
	"strconv"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"golang.org/x/sys/unix"
)

// This file: voters talk over streams, on which the one that dialled only listens.
// When a link is cut and comes back, TCP sends again what was lost only after about
// as long as the cut lasted. Until then that voter does not hear the leader, so the
// loss of one more server takes the majority away, and every lease begins anew under
// the next leader. etcd means to end a stream that is silent for 5 s, but does not:
// it sets the timeout on a dialler that net/http ignores.

const (
	// streamSilence is how long nothing may come on a stream: a good deal more than
	// the 1.7 s between etcd's own signs of life, and less than a lease.
	streamSilence = 2250 * time.Millisecond
	// streamLook is how often it is looked.
	streamLook = 500 * time.Millisecond
)

// endSilentStreams ends this process's streams from other members on which nothing
// comes any more. etcd then dials anew.
func endSilentStreams(members []*membership.Member) error {
	if len(members) < 2 {
		return nil
	}
	ports := peerPorts(members)
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("look for silent streams between voters: %w", err)
	}
	var failed error
	for _, f := range open {
		if fd, err := strconv.Atoi(f.Name()); err == nil && ports[remotePort(fd)] {
			failed = errors.Join(failed, endIfSilent(fd, ports))
		}
	}
	return failed
}

// endIfSilent holds the connection while it is looked at: its number may be another
// one's at any moment.
func endIfSilent(fd int, ports map[int]bool) error {
	held, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil // closed meanwhile
	}
	defer unix.Close(held)
	if !ports[remotePort(held)] {
		return nil
	}
	info, err := unix.GetsockoptTCPInfo(held, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return fmt.Errorf("ask how long a stream between voters has been silent: %w", err)
	}
	if silent(info) {
		_ = unix.Shutdown(held, unix.SHUT_RDWR) // it may have ended by itself
	}
	return nil
}

// silent reports whether it is the other side's turn, and nothing has come for too
// long. Who sends a snapshot, or waits for an answer, has spoken last.
func silent(info *unix.TCPInfo) bool {
	heard := time.Duration(info.Last_data_recv) * time.Millisecond
	return heard >= streamSilence && info.Last_data_sent >= info.Last_data_recv
}

// remotePort is that of a TCP connection; 0 if it is none.
func remotePort(fd int) int {
	switch a, _ := unix.Getpeername(fd); a := a.(type) {
	case *unix.SockaddrInet4:
		return a.Port
	case *unix.SockaddrInet6:
		return a.Port
	}
	return 0
}

func peerPorts(members []*membership.Member) map[int]bool {
	ports := map[int]bool{}
	for _, m := range members {
		for _, text := range m.PeerURLs {
			if u, err := url.Parse(text); err == nil {
				if port, err := strconv.Atoi(u.Port()); err == nil {
					ports[port] = true
				}
			}
		}
	}
	return ports
}
