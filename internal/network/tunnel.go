package network

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"
)

// ALPN names the tunnel's protocol on a server's data port.
const ALPN = "argon-port/1"

// maxID is the maximum length of a machine ID in a header, in bytes.
const maxID = 64

// headerTimeout bounds the tunnel handshake.
const headerTimeout = 5 * time.Second

// Target is a guest's port.
type Target struct {
	MachineID string
	GuestPort uint16
	// UDP selects a UDP port instead of a TCP port.
	UDP bool
}

func (t Target) network() string {
	if t.UDP {
		return "udp"
	}
	return "tcp"
}

// udpFlag marks the header of a tunnel that carries datagrams (see packetStream).
const udpFlag = 1 << 7

// Responses to a header.
const (
	tunnelReady byte = 1
	// tunnelNotFound means that the machine does not run on this server, or does not have that
	// port.
	tunnelNotFound byte = 2
)

// errHeader indicates a malformed tunnel header.
var errHeader = errors.New("invalid tunnel header")

// appendHeader encodes a target as the ID's length (1 byte), the ID, and the guest port (2 bytes,
// big endian). The high bit of the length marks a UDP port.
func appendHeader(b []byte, t Target) ([]byte, error) {
	if t.MachineID == "" || len(t.MachineID) > maxID || t.GuestPort == 0 {
		return nil, fmt.Errorf("%w: machine id %q, port %d", errHeader, t.MachineID, t.GuestPort)
	}
	length := byte(len(t.MachineID))
	if t.UDP {
		length |= udpFlag
	}
	b = append(b, length)
	b = append(b, t.MachineID...)
	return binary.BigEndian.AppendUint16(b, t.GuestPort), nil
}

// readHeader reads a header, and nothing after it.
func readHeader(r io.Reader) (Target, error) {
	var buf [1 + maxID + 2]byte
	if _, err := io.ReadFull(r, buf[:1]); err != nil {
		return Target{}, err
	}
	n := int(buf[0] &^ udpFlag)
	if n == 0 || n > maxID {
		return Target{}, fmt.Errorf("%w: machine id of %d bytes", errHeader, n)
	}
	if _, err := io.ReadFull(r, buf[1:1+n+2]); err != nil {
		return Target{}, err
	}
	for _, c := range buf[1 : 1+n] {
		if c <= ' ' || c > '~' {
			return Target{}, fmt.Errorf("%w: byte %#x in the machine id", errHeader, c)
		}
	}
	t := Target{MachineID: string(buf[1 : 1+n]), GuestPort: binary.BigEndian.Uint16(buf[1+n:]), UDP: buf[0]&udpFlag != 0}
	if t.GuestPort == 0 {
		return Target{}, fmt.Errorf("%w: port 0", errHeader)
	}
	return t, nil
}

// request describes a connection to a guest.
type request struct {
	Target
	// client is the address that the connection came from. It may be zero.
	client netip.Addr
}

// clientPrefix starts a request that has a client address. It is not a valid first byte of a header.
const clientPrefix = 0x7f

// appendRequest encodes a request as a header. A client address (16 bytes) precedes the header, after
// clientPrefix.
func appendRequest(b []byte, r request) ([]byte, error) {
	if r.client.IsValid() {
		address := r.client.As16()
		b = append(append(b, clientPrefix), address[:]...)
	}
	return appendHeader(b, r.Target)
}

// readRequest reads a request, and nothing after it.
func readRequest(r io.Reader) (req request, err error) {
	var buf [16]byte
	if _, err := io.ReadFull(r, buf[:1]); err != nil {
		return req, err
	}
	if buf[0] != clientPrefix {
		req.Target, err = readHeader(io.MultiReader(bytes.NewReader(buf[:1]), r))
		return req, err
	}
	if _, err := io.ReadFull(r, buf[:]); err != nil {
		return req, err
	}
	req.client = netip.AddrFrom16(buf).Unmap()
	req.Target, err = readHeader(r)
	return req, err
}

// openTunnel asks the peer on conn to connect to a target.
func openTunnel(ctx context.Context, conn net.Conn, r request) error {
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	if err := conn.SetDeadline(time.Now().Add(headerTimeout)); err != nil {
		return err
	}
	header, err := appendRequest(nil, r)
	if err != nil {
		return err
	}
	if _, err := conn.Write(header); err != nil {
		return err
	}
	var answer [1]byte
	if _, err := io.ReadFull(conn, answer[:]); err != nil {
		return fmt.Errorf("wait for the workload to accept a connection on port %d: %w", r.GuestPort, err)
	}
	switch answer[0] {
	case tunnelReady:
		if !stop() {
			return ctx.Err()
		}
		return conn.SetDeadline(time.Time{})
	default:
		return errors.New("the workload is not running on its server, or does not listen on the port")
	}
}
