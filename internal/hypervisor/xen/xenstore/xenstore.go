// Package xenstore reads and writes keys in XenStore, the database through which domains and their
// device backends communicate. The protocol is described in Xen's docs/misc/xenstore.txt.
//
// Watches and transactions are not implemented. Values under a domain's own path are untrusted.
package xenstore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	strings "strings"
	"time"
)

const (
	socket  = "/run/xenstored/socket"
	timeout = 30 * time.Second

	opRead     = 2
	opWrite    = 11
	opError    = 16
	maxPayload = 4096
)

// header is struct xsd_sockmsg.
type header struct{ Op, Request, Transaction, Length uint32 }

// Read returns the value of a key. The error matches os.ErrNotExist if there is no such key.
func Read(ctx context.Context, key string) (string, error) {
	value, err := exchange(ctx, opRead, key+"\x00")
	if err != nil {
		return "", fmt.Errorf("read XenStore key %s: %w", key, err)
	}
	return value, nil
}

// Write sets the value of a key.
func Write(ctx context.Context, key, value string) error {
	if _, err := exchange(ctx, opWrite, key+"\x00"+value); err != nil {
		return fmt.Errorf("write XenStore key %s: %w", key, err)
	}
	return nil
}

func exchange(ctx context.Context, op uint32, payload string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
	if err != nil {
		return "", err
	}
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	h := header{Op: op, Length: uint32(len(payload))}
	if err := binary.Write(conn, binary.LittleEndian, h); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, payload); err != nil {
		return "", err
	}
	if err := binary.Read(conn, binary.LittleEndian, &h); err != nil {
		return "", err
	}
	reply := make([]byte, min(h.Length, maxPayload))
	if _, err := io.ReadFull(conn, reply); err != nil {
		return "", err
	}
	if h.Op == opError && string(reply) == "ENOENT\x00" {
		return "", os.ErrNotExist
	}
	if h.Op == opError {
		return "", errors.New(strings.TrimRight(string(reply), "\x00"))
	}
	return string(reply), nil
}
