package hypercall

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"
)

// ID identifies a domain on this host. Xen eventually reuses the ID of a destroyed domain.
type ID uint16

func (id ID) String() string { return strconv.Itoa(int(id)) }

// UUID is the identifier that a domain's creator has chosen.
type UUID [16]byte

func (u UUID) String() string {
	return fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
}

// State reports whether and why a domain has shut down.
type State int

// The states after Alive are Xen's shutdown codes, in the order of xen/include/public/sched.h.
const (
	Alive State = iota
	PoweredOff
	Rebooted
	Suspended
	Crashed
	WatchdogExpired
	SoftReset
)

// Domain describes a domain.
type Domain struct {
	ID          ID
	UUID        UUID
	State       State
	MemoryBytes uint64
	// CPU is the total run time of the vCPUs.
	CPU time.Duration
	// dying is set for a destroyed domain whose memory is still mapped somewhere.
	dying bool
}

// listRequest is struct xen_sysctl for XEN_SYSCTL_getdomaininfolist.
type listRequest struct {
	Command, Version, First, Max uint32
	Buffer                       uint64
	Found                        uint32
}

// domainInfo is the start of struct xen_domctl_getdomaininfo.
type domainInfo struct {
	ID, _ ID
	Flags uint32
	Pages uint64
	_     [40]byte
	CPU   time.Duration
	_     [12]byte
	UUID  UUID
}

const (
	flagDying     = 1 << 0
	flagShutdown  = 1 << 2
	shutdownShift = 16
)

// next returns the domain with the lowest ID that is at least first, or os.ErrNotExist.
func (c *Client) next(first ID) (Domain, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	request := listRequest{
		Command: sysctlDomainInfoList, Version: sysctlVersion, First: uint32(first), Max: 1,
		Buffer: c.address() + resultOffset,
	}
	if _, err := c.call(request, sysctl, c.address()); err != nil {
		return Domain{}, fmt.Errorf("list domains: %w", err)
	}
	if _, err := binary.Decode(c.buffer, binary.LittleEndian, &request); err != nil || request.Found == 0 {
		return Domain{}, cmp.Or(err, os.ErrNotExist)
	}
	var info domainInfo
	_, err := binary.Decode(c.buffer[resultOffset:], binary.LittleEndian, &info)
	d := Domain{ID: info.ID, UUID: info.UUID, MemoryBytes: info.Pages * pageBytes, CPU: info.CPU, dying: info.Flags&flagDying != 0}
	if info.Flags&flagShutdown != 0 {
		d.State = PoweredOff + State(uint8(info.Flags>>shutdownShift))
	}
	return d, err
}

// Domains returns all domains that have not been destroyed, including dom0.
func (c *Client) Domains() (list []Domain, err error) {
	for first := ID(0); ; {
		d, err := c.next(first)
		switch {
		case errors.Is(err, os.ErrNotExist):
			return list, nil
		case err != nil:
			return nil, err
		case !d.dying:
			list = append(list, d)
		}
		first = d.ID + 1
	}
}

// Domain returns the domain with the given ID, or os.ErrNotExist.
func (c *Client) Domain(id ID) (Domain, error) {
	d, err := c.next(id)
	if err == nil && (d.ID != id || d.dying) {
		return Domain{}, os.ErrNotExist
	}
	return d, err
}

// Find returns the domain with the given UUID, or os.ErrNotExist.
func (c *Client) Find(uuid UUID) (Domain, error) {
	list, err := c.Domains()
	if i := slices.IndexFunc(list, func(d Domain) bool { return d.UUID == uuid }); i >= 0 {
		return list[i], nil
	}
	return Domain{}, cmp.Or(err, os.ErrNotExist)
}
