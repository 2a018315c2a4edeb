package apply

import (
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/control/ops"
)

// The labels of the resources that are converted from a Compose project.
const (
	// ComposeProjectLabel holds the name of the Compose project.
	ComposeProjectLabel = "compose.project"
	// ComposeVolumeLabel identifies a Compose volume, which can be a volume or a share.
	ComposeVolumeLabel = "compose.volume"
)

// checkComposeOwner keeps a Compose project from taking over another resource with the same name.
// Storage and networks without an owner are adopted, so that users can prepare them in advance.
func (p *State) checkComposeOwner(d *Document) error {
	project, meta := labelsOf(d.Request)[ComposeProjectLabel], p.meta[d.Resource]
	switch owner := meta.GetLabels()[ComposeProjectLabel]; {
	case project == "" || meta == nil || owner == project:
		return nil
	case owner != "":
		return fmt.Errorf("the name is used by the Compose project %s: choose another name, or declare the resource as external", owner)
	case d.Kind == catalog.KindApp || d.Kind == catalog.KindSecret:
		return fmt.Errorf("the name is in use outside the Compose project %s: choose another project name", project)
	}
	return nil
}

// checkComposeStorage refuses to turn a Compose volume from a volume into a share or back. The
// services would start with an empty directory in place of their data.
func (p *State) checkComposeStorage(d *Document) error {
	name := labelsOf(d.Request)[ComposeVolumeLabel]
	if name == "" || p.meta[d.Resource] != nil {
		return nil
	}
	for key, meta := range p.meta {
		switch {
		case meta.GetLabels()[ComposeVolumeLabel] != name || key.Kind == d.Kind || slices.Contains(meta.GetInheritedLabels(), ComposeVolumeLabel):
		case key.Kind == kindShare:
			return fmt.Errorf("the data is in %s: to keep using the share, set x-argon.shared to true for the volume", key)
		default:
			return fmt.Errorf("the data is in %s, which only one instance can mount: create the share and copy the data first", key)
		}
	}
	return nil
}

// composeOrphans returns a warning for each resource of the documents' Compose projects that the
// documents no longer define.
func (p *State) composeOrphans(desired []*Document) (warnings []string) {
	projects, declared := map[string]bool{}, map[ops.Resource]bool{}
	for _, d := range desired {
		projects[labelsOf(d.Request)[ComposeProjectLabel]], declared[d.Resource] = true, true
	}
	for key, meta := range p.meta {
		project := meta.GetLabels()[ComposeProjectLabel]
		if project != "" && projects[project] && !declared[key] && !slices.Contains(meta.GetInheritedLabels(), ComposeProjectLabel) {
			warnings = append(warnings, fmt.Sprintf("%s is no longer part of the Compose project %s, and is left unchanged", key, project))
		}
	}
	slices.Sort(warnings)
	return warnings
}

// dropBridgedAliases removes the DNS aliases of Compose services in bridged networks, where Argon serves
// no DNS, and returns warnings. The converter cannot know the type of an external network.
func (p *State) dropBridgedAliases(desired []*Document) (warnings []string) {
	for _, d := range desired {
		app, _ := d.Request.(*argonv1.CreateAppRequest)
		for _, nic := range app.GetSpec().GetTemplate().GetNetworks() {
			key := resource(catalog.KindNetwork, nic.GetNetworkId())
			own, _ := p.resources[key].(*argonv1.CreateNetworkRequest) // nil for a shared network, which is bridged
			if app.GetLabels()[ComposeProjectLabel] != "" && len(nic.GetAliases()) > 0 && p.names[key] != "" && own.GetSpec().GetOverlay() == nil {
				nic.Aliases, warnings = nil, append(warnings, fmt.Sprintf("%s has no DNS name in the bridged %s", d, key))
			}
		}
	}
	return warnings
}
