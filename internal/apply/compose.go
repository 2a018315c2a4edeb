package apply

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
)

// The labels of the resources that are converted from a Compose project.
const (
	// ComposeProjectLabel holds the name of the Compose project.
	ComposeProjectLabel = "compose.project"
	// ComposeVolumeLabel identifies a Compose volume, which can be a volume or a share.
	ComposeVolumeLabel = "compose.volume"
	// ComposeBindLabel marks a volume or a share that replaces a bind mount. Its value is one of the following.
	ComposeBindLabel = "compose.bind"
)

// These values of ComposeBindLabel describe the local files at the last apply.
const (
	BindEmpty = "empty"
	// BindConfigs is for small text files, which are stored as secrets and copied into the volume whenever they change.
	BindConfigs = "configs"
	// BindData is for other files, which are copied into the volume once.
	BindData = "data"
)

// ConvertedSuffix ends the name of a generated file, whose line numbers mean nothing to the user.
const ConvertedSuffix = " (converted)"

// isComposeService reports whether a document was converted from a service. An export of the
// resulting app has the label too, but not the directive.
func (d *Document) isComposeService() bool {
	return d.Kind == catalog.KindApp && d.directives.Replace && d.Request.GetMeta().GetLabels()[ComposeProjectLabel] != ""
}

func (d *Document) isIdleComposeService() bool {
	s := schema.Wrap(d.Request).GetApp().GetSpec()
	return d.isComposeService() && s.Instances != nil && s.GetInstances() == 0
}

// explainComposeConflict corrects the advice for a port or a volume that belongs to a former service.
// The service has usually been renamed, and another volume would start it without its data.
func (p *State) explainComposeConflict(st *catalog.State, desired []*Document, steps []Step, err error) error {
	var conflict *resource.Error
	if !errors.As(err, &conflict) || conflict.Detail.GetReason() != resource.ReasonInUse {
		return err
	}
	failed := slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.Name != conflict.Detail.GetName() })
	for _, orphan := range p.composeOrphans(desired) {
		if !blocksSteps(st, orphan, failed) {
			continue
		}
		advice := "apply with pruning or remove that app first; both keep its volumes"
		project := map[string]string{ComposeProjectLabel: p.meta[orphan].GetLabels()[ComposeProjectLabel]}
		if reason := newPruner(p, desired, removalScope{selector: project}).reasonToKeep(orphan); reason != "" {
			advice = "that app cannot be pruned, because " + reason
		}
		return resource.Errorf(resource.ReasonInUse, "%s needs a port or a volume of %s, which is no longer in the Compose file: %s",
			object(catalog.KindApp, conflict.Detail.GetName()), orphan, advice)
	}
	return err
}

// checkComposeOwner keeps a Compose project from taking over another resource with the same name.
// Storage and networks without an owner are adopted, so that users can prepare them in advance.
func (p *State) checkComposeOwner(d *Document) error {
	project, meta := d.Request.GetMeta().GetLabels()[ComposeProjectLabel], p.meta[d.Object]
	switch owner := meta.GetLabels()[ComposeProjectLabel]; {
	case project == "" || meta == nil || owner == project:
		return nil
	case owner != "":
		return fmt.Errorf("the name is used by the Compose project %s: choose another name, or declare the resource as external", owner)
	case d.Kind == catalog.KindRoute:
		return fmt.Errorf("a route outside the Compose project %s has this host: remove that route first", project)
	case d.Kind == catalog.KindApp || d.Kind == catalog.KindSecret:
		return fmt.Errorf("the name is in use outside the Compose project %s: choose another project name", project)
	}
	return nil
}

// checkComposeStorage refuses to turn a Compose volume from a volume into a share or back. The
// services would start with an empty directory in place of their data.
func (p *State) checkComposeStorage(d *Document) error {
	name := d.Request.GetMeta().GetLabels()[ComposeVolumeLabel]
	if name == "" || p.meta[d.Object] != nil {
		return nil
	}
	for key, meta := range p.meta {
		switch {
		case meta.GetLabels()[ComposeVolumeLabel] != name || key.Kind == d.Kind ||
			slices.Contains(meta.GetInheritedLabels(), ComposeVolumeLabel):
		case key.Kind == catalog.KindShare:
			return fmt.Errorf("the data is in %s: to keep using the share, set x-argon.shared to true for the volume", key)
		default:
			return fmt.Errorf("the data is in %s, which only one instance can mount: "+
				"create the share and copy the data first, or add :ro to a bind mount", key)
		}
	}
	return nil
}

// settleBind keeps a bind mount's volume from switching to or from BindData. The switch would not copy the data, or
// would replace it with outdated files. The local directory of a copy may be emptied, and the document then gets the old label.
func (p *State) settleBind(d *Document) error {
	had, labels := p.meta[d.Object].GetLabels(), d.Request.GetMeta().GetLabels()
	switch was, is := had[ComposeBindLabel], labels[ComposeBindLabel]; {
	case had[ComposeVolumeLabel] == "":
	case was == BindData && is == BindEmpty:
		labels[ComposeBindLabel] = BindData
	case was == BindData && is == BindConfigs:
		return errors.New("it is a copy of its local directory, whose remaining files would replace newer ones: remove those files")
	case was != BindData && is == BindData:
		return errors.New("its local directory now looks like data, which is copied only to a new volume: " +
			"remove its binary or large files, empty directories and files of other users, or rename it to start with a new volume")
	}
	return nil
}

// composeOrphans returns the resources of the documents' Compose projects that the
// documents no longer define.
func (p *State) composeOrphans(desired []*Document) (orphans []resource.Object) {
	projects, declared := map[string]bool{}, map[resource.Object]bool{}
	for _, d := range desired {
		projects[d.Request.GetMeta().GetLabels()[ComposeProjectLabel]], declared[d.Object] = true, true
	}
	for key, meta := range p.meta {
		project := meta.GetLabels()[ComposeProjectLabel]
		implied := isImageVolume(meta) || slices.Contains(meta.GetInheritedLabels(), ComposeProjectLabel)
		if project != "" && projects[project] && !declared[key] && !implied {
			orphans = append(orphans, key)
		}
	}
	slices.SortFunc(orphans, func(a, b resource.Object) int { return cmp.Compare(a.String(), b.String()) })
	return orphans
}

// dropBridgedAliases removes the DNS aliases of Compose services in bridged networks, where Argon serves
// no DNS, and returns warnings. The converter cannot know the type of an external network.
func (p *State) dropBridgedAliases(desired []*Document) (warnings []string) {
	for _, d := range desired {
		app, _ := d.Request.(*argonv1.App)
		for _, nic := range app.GetSpec().GetTemplate().GetNetworks() {
			key := object(catalog.KindNetwork, nic.GetNetworkId())
			own, _ := p.resources[key].(*argonv1.Network) // nil for a shared network, which is bridged
			if d.isComposeService() && len(nic.GetAliases()) > 0 && p.names[key] != "" && own.GetSpec().GetOverlay() == nil {
				nic.Aliases, warnings = nil, append(warnings, fmt.Sprintf("%s has no DNS name in the bridged %s", d, key))
			}
		}
	}
	return warnings
}

// composeStateChanges returns the reasons to update an existing Compose service whose spec may be
// unchanged: its only run has failed, or a rollback has left it with an old version of a config.
func (p *State) composeStateChanges(d *Document) (changes []Change) {
	if !d.isComposeService() {
		return nil
	}
	app := p.resources[d.Object].(*argonv1.App)
	if (hasFinished(app) || app.GetSpec().GetJob() == nil) && app.GetStatus().GetFailed() > 0 {
		changes = append(changes, Change{Field: "state", From: "stopped", To: "running"})
	}
	for _, use := range app.GetSpec().GetTemplate().GetContainer().GetSecrets() {
		s, _ := p.resources[object(catalog.KindSecret, use.GetName())].(*argonv1.Secret)
		if latest := s.GetStatus().GetVersion(); use.GetVersion() < latest {
			changes = append(changes, Change{
				Field: "version of secret " + use.GetName(), From: fmt.Sprint(use.GetVersion()), To: fmt.Sprint(latest),
			})
		}
	}
	return changes
}
