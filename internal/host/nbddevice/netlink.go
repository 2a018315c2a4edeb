package nbddevice

import (
	"errors"
	"fmt"
	"os"

	"github.com/mdlayher/genetlink"
	"github.com/mdlayher/netlink"

	"github.com/argon-cluster/argon/internal/host/nsenter"
)

// This file implements the netlink interface of the nbd module. Names and numbers are from
// linux/nbd-netlink.h.

// These are the netlink commands of the kernel's NBD driver.
const (
	cmdConnect     = 1
	cmdDisconnect  = 2
	cmdReconfigure = 3
)

// These are the netlink attributes of the kernel's NBD driver.
const (
	attrIndex             = 1
	attrSizeBytes         = 2
	attrBlockSizeBytes    = 3
	attrServerFlags       = 5
	attrClientFlags       = 6
	attrSockets           = 7
	attrDeadConnTimeout   = 8
	attrBackendIdentifier = 10

	sockItem = 1 // in attrSockets
	sockFD   = 1 // in sockItem
)

const cflagDisconnectOnClose = 1 << 1

// module is a netlink connection to the nbd kernel module.
type module struct {
	conn   *genetlink.Conn
	family uint16
}

func openModule() (*module, error) {
	conn, err := dialHost()
	if err != nil {
		return nil, fmt.Errorf("open netlink socket: %w", err)
	}
	family, err := conn.GetFamily("nbd")
	if err != nil {
		return nil, errors.Join(fmt.Errorf("resolve nbd netlink family: %w", err), conn.Close())
	}
	return &module{conn, family.ID}, nil
}

// dialHost opens a netlink socket in the network namespace of PID 1. The nbd kernel module responds
// only in that namespace.
func dialHost() (conn *genetlink.Conn, err error) {
	network, err := os.Open("/proc/1/ns/net")
	if err != nil {
		return nil, err
	}
	defer network.Close()
	err = nsenter.Do(network, func() (err error) {
		conn, err = genetlink.Dial(nil)
		return err
	})
	return conn, err
}

func (m *module) close() error { return m.conn.Close() }

// execute sends a command to the module and waits for it to complete.
func (m *module) execute(command uint8, encode func(*netlink.AttributeEncoder)) ([]genetlink.Message, error) {
	a := netlink.NewAttributeEncoder()
	encode(a)
	data, err := a.Encode()
	if err != nil {
		return nil, err
	}
	flags := netlink.Request
	if command != cmdConnect { // cmdConnect has its own reply.
		flags |= netlink.Acknowledge
	}
	return m.conn.Execute(genetlink.Message{Header: genetlink.Header{Command: command, Version: 1}, Data: data}, m.family, flags)
}

func addSocket(a *netlink.AttributeEncoder, conn *os.File) {
	a.Nested(attrSockets, func(list *netlink.AttributeEncoder) error {
		list.Nested(sockItem, func(item *netlink.AttributeEncoder) error {
			item.Uint32(sockFD, uint32(conn.Fd()))
			return nil
		})
		return nil
	})
}

// parseIndex extracts the device number from a netlink reply.
func parseIndex(replies []genetlink.Message) (uint32, error) {
	for _, m := range replies {
		a, err := netlink.NewAttributeDecoder(m.Data)
		if err != nil {
			return 0, err
		}
		for a.Next() {
			if a.Type() == attrIndex {
				return a.Uint32(), a.Err()
			}
		}
	}
	return 0, errors.New("kernel reply has no NBD device index")
}
