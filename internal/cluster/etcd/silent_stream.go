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

// This file closes stalled Raft streams. Each voter receives Raft messages on streams that it has
// dialed and on which it sends nothing.
//
// After a network outage, TCP retransmits the lost data only after a backoff that is about as long
// as the outage itself. Until then, the voter does not hear from the etcd leader. If one more
// server fails during that time, the cluster loses quorum. The next etcd leader then resets every
// lease to its full TTL.
//
// etcd is designed to close a stream that has been silent for 5 s. That does not work, because etcd
// sets the timeout on a dialer that net/http ignores.

const (
	// streamSilence is how long a Raft stream may receive no data before it is closed. It is well
	// above etcd's link heartbeat interval of 1.7 s, and below the lease TTL.
	streamSilence = 2250 * time.Millisecond
	// streamCheckInterval is how often the streams are checked.
	streamCheckInterval = 500 * time.Millisecond
)

// closeStreams closes those of this process's connections to other members for which stalled
// returns true. etcd then reconnects.
func closeStreams(members []*membership.Member, stalled func(*unix.TCPInfo) bool) error {
	if len(members) < 2 {
		return nil
	}
	ports := peerPorts(members)
	open, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return fmt.Errorf("list etcd peer streams: %w", err)
	}
	var failed error
	for _, f := range open {
		if fd, err := strconv.Atoi(f.Name()); err == nil && ports[remotePort(fd)] {
			failed = errors.Join(failed, closeIfStalled(fd, ports, stalled))
		}
	}
	return failed
}

// closeIfStalled closes the connection with descriptor fd if it is a stalled Raft stream. It
// duplicates the descriptor before it inspects the connection, because the descriptor's number may
// be reused at any moment.
func closeIfStalled(fd int, ports map[int]bool, stalled func(*unix.TCPInfo) bool) error {
	held, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil // The descriptor has been closed.
	}
	defer unix.Close(held)
	if !ports[remotePort(held)] {
		return nil
	}
	info, err := unix.GetsockoptTCPInfo(held, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		return fmt.Errorf("get TCP_INFO of etcd peer stream: %w", err)
	}
	if stalled(info) {
		_ = unix.Shutdown(held, unix.SHUT_RDWR) // The connection may already be closed.
	}
	return nil
}

// silent reports whether a connection has received no data for too long. It returns true only if
// the last data on the connection came from the peer. A connection that is sending a snapshot or
// awaiting a response therefore never counts as silent.
//
// A handshake that this server is too busy to continue looks the same. Closing it would cause another handshake, and so
// sustain the overload. The limit therefore grows with the lease.
func (s Scale) silent(info *unix.TCPInfo) bool {
	heard := time.Duration(info.Last_data_recv) * time.Millisecond
	return heard >= s.of(streamSilence) && info.Last_data_sent >= info.Last_data_recv
}

// remotePort returns the remote port of a TCP connection, or 0 if fd is not one.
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
