package fileserver

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/share"
)

const (
	// pingInterval is both the pause between two pings and the timeout of each.
	pingInterval = 2 * time.Second
	// maxFailedPings is the number of consecutive failures after which Ganesha is considered hung.
	// Failures are counted instead of timed, so a container that was frozen is not restarted.
	maxFailedPings = 10
)

// watchdog pings Ganesha until it stops responding or ctx is done, and returns the reason. It calls
// ready once, after the first response.
func watchdog(ctx context.Context, ping func(context.Context) error, ready func()) error {
	for failed, responded := 0, false; ; {
		attempt, cancel := context.WithTimeout(ctx, pingInterval)
		err := ping(attempt)
		timedOut := errors.Is(attempt.Err(), context.DeadlineExceeded)
		cancel()
		if failed++; err == nil {
			failed = 0
			if !responded {
				responded = true
				ready()
			}
		}
		if failed == maxFailedPings {
			return fmt.Errorf("no response from NFS-Ganesha to %d pings: %w", failed, err)
		}
		if responded && timedOut { // The timeout replaces the pause, except during a slow start.
			continue
		}
		if err := backoff.Sleep(ctx, pingInterval); err != nil {
			return err
		}
	}
}

// ping calls the NULL procedure of NFS version 4 on the local Ganesha (RFC 5531, sections 9 and 11).
func ping(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(share.Port)))
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	const lastFragment, rpcVersion, nfsProgram, nfsVersion = 1 << 31, 2, 100003, 4
	call := struct {
		Marker, XID, Type, RPCVersion, Program, Version, Procedure uint32
		Credential, Verifier                                       [2]uint32
	}{XID: 1, RPCVersion: rpcVersion, Program: nfsProgram, Version: nfsVersion}
	call.Marker = lastFragment | uint32(binary.Size(call)-binary.Size(call.Marker))
	if err := binary.Write(conn, binary.BigEndian, call); err != nil {
		return err
	}
	_, err = io.ReadFull(conn, make([]byte, binary.Size(call.Marker)))
	return err
}
