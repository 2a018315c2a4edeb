package sharerecord

import (
	"fmt"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/share"
)

// External returns the named external share, or nil.
func External(st *catalog.State, name string) *catalogv1.ExternalShare {
	return catalog.NamedIn(&st.ExternalShares, "", name)
}

// PasswordSecret returns the name of the internal secret that holds an external share's password.
func PasswordSecret(e *catalogv1.ExternalShare) string {
	return "external-share-" + e.GetMeta().GetId()
}

// Source returns what a spec says about the files and their protocol.
func Source(s *argonv1.ExternalShareSpec) share.External {
	e := share.External{Protocol: share.HostPath, Source: s.GetHostPath(), Options: s.GetOptions(), Username: s.GetUsername()}
	switch {
	case s.GetNfs() != "":
		e.Protocol, e.Source = share.NFS, s.GetNfs()
	case s.GetSmb() != "":
		e.Protocol, e.Source = share.SMB, s.GetSmb()
	}
	return e
}

// ExternalOf returns the external shares that a workload mounts.
func ExternalOf(st *catalog.State, s *argonv1.MachineSpec) (list []*catalogv1.ExternalShare) {
	for _, use := range s.GetShares() {
		if e := External(st, use.GetExternal()); e != nil {
			list = append(list, e)
		}
	}
	return list
}

// AvailableOn reports whether a server may mount an external share.
func AvailableOn(e *catalogv1.ExternalShare, serverID string) bool {
	return e.GetSpec().GetHostPath() == "" || slices.Contains(e.GetSpec().GetServers(), serverID)
}

// externalMount returns an instance's mount of an external share, without the password and the addresses.
func externalMount(st *catalog.State, m *catalogv1.Machine, use *argonv1.ShareMount) (share.Mount, error) {
	e, serverID := External(st, use.GetExternal()), m.GetAssignment().GetServerId()
	if e == nil || !AvailableOn(e, serverID) {
		return share.Mount{}, fmt.Errorf("external share %s is not available on this server", use.GetExternal())
	}
	source := Source(e.GetSpec())
	source.SubPath, source.ClientName = use.GetSubPath(), "argon-"+serverID
	readOnly := use.GetReadOnly() || e.GetSpec().GetReadOnly()
	return share.Mount{Name: use.GetExternal(), Path: use.GetPath(), ReadOnly: readOnly, External: &source}, nil
}
