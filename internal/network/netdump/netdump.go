// Package netdump lists kernel objects through netlink, and repeats a dump that a concurrent change has interrupted.
package netdump

import (
	"errors"

	"github.com/vishvananda/netlink"
)

// Retry calls list again while it returns netlink.ErrDumpInterrupted, up to ten times in total.
func Retry[T any](list func() ([]T, error)) (all []T, err error) {
	for range 10 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

// Addresses returns the IP addresses of a device, or of all devices if link is nil.
func Addresses(link netlink.Link) ([]netlink.Addr, error) {
	return Retry(func() ([]netlink.Addr, error) { return netlink.AddrList(link, netlink.FAMILY_ALL) })
}
