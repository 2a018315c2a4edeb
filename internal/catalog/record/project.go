package record

import (
	"cmp"
	"net/url"
	"slices"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
)

const (
	// DefaultProject is the name of the project that every cluster has.
	DefaultProject = "default"
	// InternalProject holds the secrets that Argon itself uses. It is not a valid project name, so
	// no API call can select it.
	InternalProject = "_internal"
)

// Named is a record that has a name.
type Named interface{ GetMeta() *argonv1.Meta }

// ProjectKey returns the value of Meta.project for the records of the named project. That is the
// name itself, or "" for the default project.
func ProjectKey(name string) string {
	if name == DefaultProject {
		return ""
	}
	return name
}

// ProjectName is the inverse of ProjectKey.
func ProjectName(key string) string { return cmp.Or(key, DefaultProject) }

// Qualify makes a name unique across projects: "shop/web", or just "web" in the default project.
func Qualify(project, name string) string {
	if project == "" {
		return name
	}
	return project + "/" + name
}

// QualifiedName returns the name of r for use in text that covers all projects. See Qualify.
func QualifiedName(r Named) string { return Qualify(r.GetMeta().GetProject(), r.GetMeta().GetName()) }

// AffinityGroup returns the cluster-wide key of a machine's affinity group, or "" if it has none.
func AffinityGroup(m *catalogv1.Machine) string { return placementGroup(m, m.GetSpec().GetAffinity()) }

// AntiAffinityGroup is like AffinityGroup for the anti-affinity group.
func AntiAffinityGroup(m *catalogv1.Machine) string {
	return placementGroup(m, m.GetSpec().GetAntiAffinity())
}

func placementGroup(m *catalogv1.Machine, name string) string {
	if name == "" {
		return ""
	}
	return Qualify(m.GetMeta().GetProject(), url.PathEscape(name)) // A group name may contain a slash.
}

// HasHostAccess reports whether a project has been granted a host feature.
func HasHostAccess(p *catalogv1.Project, feature argonv1.HostAccess) bool {
	return slices.Contains(p.GetSpec().GetHostAccess(), feature)
}

// Workload is a machine or an app.
type Workload interface {
	GetMeta() *argonv1.Meta
	GetRestricted() bool
}

// OpensOnLoopback reports whether a workload's port is opened on the servers' loopback addresses, where
// it can pose as a service of the host. A port that is not bound to one address is opened there only
// if MayPoseAsHost allows it.
func OpensOnLoopback(w Workload, p *argonv1.PublishedPort) bool {
	if a := PortAddress(p); a.IsValid() && !a.IsUnspecified() {
		return a.IsLoopback()
	}
	return MayPoseAsHost(w)
}

// MayPoseAsHost reports whether a cluster admin has created a workload in the default project.
func MayPoseAsHost(w Workload) bool { return w.GetMeta().GetProject() == "" && !w.GetRestricted() }
