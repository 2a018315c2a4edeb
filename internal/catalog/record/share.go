package record

import argonv1 "github.com/argon-cluster/argon/api/argon/v1"

// IsFileServer reports whether a spec describes the file server of a share.
func IsFileServer(s *argonv1.MachineSpec) bool { return s.GetContainer().GetExport() != nil }

// IsShare reports whether an app is the record of a share (docs/decisions/0087).
func IsShare(g *argonv1.App) bool { return IsFileServer(g.GetSpec().GetTemplate()) }
