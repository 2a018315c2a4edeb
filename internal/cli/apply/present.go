package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/control/apply"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file: what there is in the cluster, as `argon apply` compares it with files.

// State is what there is. Things are by "KIND NAME".
type State struct {
	// things are the requests that would make them as they are now.
	things map[string]proto.Message
	// revisions are those of their records.
	revisions map[string]int64
	// names are of all that a document may refer to, by id, and by name.
	names map[string]string
	// auxiliary holds the names of volumes that are not disks, such as CDs and UEFI variables.
	auxiliary map[string]bool
	// volumes holds the volumes' records by name.
	volumes map[string]*argonv1.Volume
}

func newState() *State {
	return &State{map[string]proto.Message{}, map[string]int64{}, map[string]string{}, map[string]bool{}, map[string]*argonv1.Volume{}}
}

func (p *State) add(kind string, meta *argonv1.Meta, as proto.Message) {
	of := kind + " " + meta.GetName()
	p.things[of], p.revisions[of] = as, meta.GetRevision()
	p.refer(kind, meta, meta.GetName())
}

// refer notes by what a thing may be called.
func (p *State) refer(kind string, meta *argonv1.Meta, words ...string) {
	for _, word := range append(words, meta.GetId()) {
		p.names[kind+" "+word] = meta.GetName()
	}
}

// ReadState asks for all that there is.
func ReadState(ctx context.Context, c *client.Client) (*State, error) {
	p := newState()
	for _, read := range []func(context.Context, *client.Client) error{p.readImages, p.readNetworks, p.readVolumes, p.readMachines, p.readApps, p.readRest} {
		if err := read(ctx, c); err != nil {
			return nil, err
		}
	}
	for _, have := range p.things {
		apply.Rename(have, p.nameOf)
	}
	return p, nil
}

// nameOf is what a thing is called that is referred to; what is not there is called as it is.
func (p *State) nameOf(r apply.Reference) string {
	return cmp.Or(p.names[r.Kind+" "+fetch.Redact(r.Name)], r.Name) // an image's source has no credentials
}

func (p *State) readImages(ctx context.Context, c *client.Client) error {
	list, err := query.Collect(client.All(ctx, c.Images.ListImages, &argonv1.ListImagesRequest{}, (*argonv1.ListImagesResponse).GetImages))
	for _, i := range list {
		kind := "image"
		if i.GetSourceFormat() == string(image.App) {
			kind = "app image"
		}
		words := []string{i.GetMeta().GetName(), i.GetSource()}
		if reference, ok := strings.CutPrefix(i.GetSource(), image.Registry); ok {
			words = append(words, reference)
		}
		p.refer(kind, i.GetMeta(), words...)
	}
	return err
}

func (p *State) readNetworks(ctx context.Context, c *client.Client) error {
	list, err := query.Collect(client.All(ctx, c.Networks.ListNetworks, &argonv1.ListNetworksRequest{}, (*argonv1.ListNetworksResponse).GetNetworks))
	for _, v := range list {
		n := v.GetNetwork()
		p.add("network", n.GetMeta(), &argonv1.CreateNetworkRequest{Name: n.GetMeta().GetName(), Spec: n.GetSpec()})
	}
	p.names["network user"] = "user"
	return err
}

func (p *State) readVolumes(ctx context.Context, c *client.Client) error {
	list, err := query.Collect(client.All(ctx, c.Volumes.ListVolumes, &argonv1.ListVolumesRequest{}, (*argonv1.ListVolumesResponse).GetVolumes))
	for _, view := range list {
		v := view.GetVolume()
		p.add("volume", v.GetMeta(), &argonv1.CreateVolumeRequest{
			Name: v.GetMeta().GetName(), SizeBytes: v.GetSizeBytes(), Replicas: v.GetDesiredReplicas(),
			Store: cmp.Or(v.GetStore(), driver.Default), Storage: v.GetStorage(),
			DeletionProtection: v.GetMeta().GetDeletionProtection(),
			Labels:             v.GetMeta().GetLabels(),
		})
		p.volumes[v.GetMeta().GetName()] = v
		p.auxiliary[v.GetMeta().GetName()] = v.GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED
	}
	return err
}

func (p *State) readMachines(ctx context.Context, c *client.Client) error {
	list, err := query.Collect(client.All(ctx, c.Machines.ListMachines, &argonv1.ListMachinesRequest{}, (*argonv1.ListMachinesResponse).GetMachines))
	for _, v := range list {
		m := v.GetMachine()
		var volumes []*argonv1.AppVolume
		for i, at := range m.GetSpec().GetContainer().GetMounts() { // behind its first disk
			volumes = append(volumes, &argonv1.AppVolume{Name: v.GetVolumeNames()[i+1], Path: at.GetPath(), ReadOnly: at.GetReadOnly()})
		}
		p.add("machine", m.GetMeta(), &argonv1.CreateMachineRequest{
			Volumes: volumes, Name: m.GetMeta().GetName(), Labels: m.GetMeta().GetLabels(), Spec: m.GetSpec(), Stopped: m.GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING,
			DeletionProtection: m.GetMeta().GetDeletionProtection(),
		})
	}
	return err
}

func (p *State) readApps(ctx context.Context, c *client.Client) error {
	list, err := query.Collect(client.All(ctx, c.Apps.ListApps, &argonv1.ListAppsRequest{}, (*argonv1.ListAppsResponse).GetApps))
	for _, v := range list {
		g := v.GetApp()
		p.add("app", g.GetMeta(), &argonv1.CreateAppRequest{Name: g.GetMeta().GetName(), Spec: g.GetSpec(), Labels: g.GetMeta().GetLabels(), DeletionProtection: g.GetMeta().GetDeletionProtection()})
		for _, m := range v.GetInstances() { // rules and addresses name them as machines
			p.refer("machine", m.GetMachine().GetMeta(), m.GetMachine().GetMeta().GetName())
		}
	}
	return err
}

// readRest reads what refers to others, and what is only referred to.
func (p *State) readRest(ctx context.Context, c *client.Client) error {
	rules, err := query.Collect(client.All(ctx, c.Firewall.ListFirewallRules, &argonv1.ListFirewallRulesRequest{}, (*argonv1.ListFirewallRulesResponse).GetRules))
	for _, v := range rules {
		r := v.GetRule()
		p.add("firewall", r.GetMeta(), &argonv1.CreateFirewallRuleRequest{Name: r.GetMeta().GetName(), Spec: r.GetSpec()})
	}
	addresses, failed := query.Collect(client.All(ctx, c.FloatingIPs.ListFloatingIPs, &argonv1.ListFloatingIPsRequest{}, (*argonv1.ListFloatingIPsResponse).GetFloatingIps))
	for _, v := range addresses {
		p.add("floating-ip", v.GetFloatingIp().GetMeta(), &argonv1.CreateFloatingIPRequest{Name: v.GetFloatingIp().GetMeta().GetName(), Spec: v.GetFloatingIp().GetSpec()})
	}
	secrets, failedToo := query.Collect(client.All(ctx, c.Secrets.ListSecrets, &argonv1.ListSecretsRequest{}, (*argonv1.ListSecretsResponse).GetSecrets))
	for _, v := range secrets {
		p.refer("secret", v.GetSecret().GetMeta(), v.GetSecret().GetMeta().GetName())
	}
	servers, failedAsWell := query.ListServers(ctx, c)
	for _, v := range servers {
		p.refer("server", v.GetServer().GetMeta(), v.GetServer().GetMeta().GetName())
	}
	return errors.Join(err, failed, failedToo, failedAsWell)
}

// Step is one thing that is to be made or changed.
type Step struct {
	*apply.Document
	// changes are none of what is to be made.
	changes []apply.Change
	// unlabel are labels that it has and is not to keep.
	unlabel []string
	// as is what it is to be.
	as       proto.Message
	revision int64
	// resizes grow the volumes of a machine.
	resizes []*argonv1.ResizeVolumeRequest
	// volumesBefore are a program's volumes before the change.
	volumesBefore []*argonv1.AppVolume
}

func (s Step) String() string {
	if len(s.changes) == 0 {
		return fmt.Sprintf("%s: create", s.Document)
	}
	var all []string
	for _, c := range s.changes {
		all = append(all, c.String())
	}
	return fmt.Sprintf("%s: change %s", s.Document, strings.Join(all, ", "))
}

// changeable are the fields that can be changed of what is there, with all below them.
var changeable = map[string][]string{
	"network": {"spec.bridged.range", "spec.bridged.gateway", "spec.bridged.bgp_peer"},
	"volume":  {"deletion_protection", "size_bytes", "replicas", "storage", "labels"},
	"machine": {
		"disk_bytes", "volumes.size_bytes", "replicas", "volumes.replicas",
		"deletion_protection", "stopped", "labels", "spec.cpus", "spec.memory_bytes", "spec.limits", "spec.on_loss", "spec.checkpoint_interval", "spec.checkpoints_kept",
		"spec.stop_timeout", "spec.ports", "spec.rebalance", "spec.priority", "spec.anti_affinity", "spec.affinity", "spec.container",
	},
	"app":         {"deletion_protection", "labels", "spec"},
	"firewall":    {"spec.priority", "spec.action", "spec.egress", "spec.from", "spec.to", "spec.protocol", "spec.ports"},
	"floating-ip": {"spec.to"},
}

// onlyNew are the fields that say how a thing begins, and nothing of what it is then.
var onlyNew = map[string][]string{
	"volume": {"image", "snapshot_volume", "snapshot", "on", "trust"},
	"machine": {
		"image", "storage", "cd", "floppy", "on", "spec.cloud_init", "spec.container.image_id",
		"volumes.local", "volumes.file_system", "volumes.storage",
	},
}

func under(field string, fields []string) bool {
	return slices.ContainsFunc(fields, func(f string) bool { return field == f || strings.HasPrefix(field, f+".") })
}

// Plan says what is to be done, in its order. The error names all that can't be.
func (p *State) Plan(desired []*apply.Document) (steps []Step, err error) {
	for _, d := range desired {
		err = errors.Join(err, p.checkReferences(d, desired))
		apply.Rename(d.Request, p.nameOf)
		have := p.things[d.String()]
		if g, ok := d.Request.(*argonv1.CreateAppRequest); ok && have == nil && g.GetSpec().GetTemplate().GetContainer().GetImageId() == "" && !g.GetSpec().GetTemplate().GetContainer().GetBus() {
			err = errors.Join(err, fmt.Errorf("%s: %s: spec.template.container.imageId: say what it runs", d.Where, d))
		}
		if m, ok := d.Request.(*argonv1.CreateMachineRequest); ok && have == nil && m.GetSpec().GetContainer() != nil && m.GetSpec().GetContainer().GetImageId() == "" {
			err = errors.Join(err, fmt.Errorf("%s: %s: spec.container.imageId: say what it runs", d.Where, d))
		}
		if g, ok := d.Request.(*argonv1.CreateAppRequest); ok && have == nil && startsWithoutInstances(d, g.GetSpec()) {
			err = errors.Join(err, fmt.Errorf("%s: %s: spec.instances: a new app needs at least one instance", d.Where, d))
		}
		if have == nil {
			steps = append(steps, Step{Document: d, as: d.Request})
			continue
		}
		have = proto.Clone(have)
		s := Step{Document: d, as: have, revision: p.revisions[d.String()]}
		switch have := have.(type) {
		case *argonv1.CreateMachineRequest:
			s.resizes = p.alignMachine(have, d.Request.(*argonv1.CreateMachineRequest))
		case *argonv1.CreateVolumeRequest:
			have.Replicas = p.replicasOf(d.Name, d.Request.(*argonv1.CreateVolumeRequest).GetReplicas())
		case *argonv1.CreateAppRequest:
			s.volumesBefore = proto.CloneOf(have.GetSpec()).GetVolumes()
		}
		var changes []apply.Change
		for _, c := range d.Changes(have) {
			switch {
			case under(c.Path, onlyNew[d.Kind]):
			case !under(c.Path, changeable[d.Kind]):
				err = errors.Join(err, fmt.Errorf("%s: %s is there, and its %s can't be changed by a file: it is %s, and not %s", d.Where, d, c.Field, c.From, c.To))
			default:
				changes = append(changes, c)
			}
		}
		if len(changes) > 0 {
			unlabel := maps.Clone(labelsOf(have))
			d.Merge(have)
			for k := range labelsOf(have) {
				delete(unlabel, k)
			}
			s.changes, s.unlabel = changes, slices.Collect(maps.Keys(unlabel))
			steps = append(steps, s)
		}
	}
	return steps, err
}

// startsWithoutInstances reports whether a document asks for zero copies, which CreateApp would
// take for the default of one.
func startsWithoutInstances(d *apply.Document, s *argonv1.AppSpec) bool {
	if s.GetInstances() > 0 || s.GetEverywhere() || s.GetJob() != nil {
		return false
	}
	created := &argonv1.CreateAppRequest{Spec: &argonv1.AppSpec{Instances: 1}}
	return slices.ContainsFunc(d.Changes(created), func(c apply.Change) bool { return c.Path == "spec.instances" })
}

// labelsOf are those that a request gives what it makes.
func labelsOf(m proto.Message) map[string]string {
	if l, ok := m.(interface{ GetLabels() map[string]string }); ok {
		return l.GetLabels()
	}
	return nil
}

// ofInstance is what the name of a program's copy ends with.
var ofInstance = regexp.MustCompile(`-[0-9]+$`)

// isFile reports whether an image is one of this host's files.
func isFile(image string) bool { return strings.HasPrefix(image, ".") || strings.HasPrefix(image, "/") }

// checkReferences finds what a document needs, and neither the cluster nor a document has.
func (p *State) checkReferences(d *apply.Document, desired []*apply.Document) (err error) {
	for _, r := range apply.References(d.Request) {
		r.Name = fetch.Redact(r.Name)
		has := func(kind, name string) bool {
			return slices.ContainsFunc(desired, func(d *apply.Document) bool { return d.Kind == kind && d.Name == name })
		}
		switch {
		case p.names[r.Kind+" "+r.Name] != "", has(r.Kind, r.Name), r.Kind == "network" && r.Name == "":
		case r.Kind == "machine" && (has("app", r.Name) || has("app", ofInstance.ReplaceAllString(r.Name, ""))):
		case r.Kind == "app image" && r.Name != "" && !isFile(r.Name): // a registry may have it
		case d.Kind == "machine" && r.Kind == "image" && strings.Contains(r.Name, "://"): // it is fetched
		case r.Kind == "app image", r.Kind == "image" && isFile(r.Name):
			err = errors.Join(err, fmt.Errorf("%s: %s: %s: %q is a file: import it first, and give the image's name", d.Where, d, r.Field, r.Name))
		case r.Kind == "secret":
			err = errors.Join(err, fmt.Errorf("%s: %s: %s: there is no secret %q: make it with `argon secret set`", d.Where, d, r.Field, r.Name))
		default:
			err = errors.Join(err, fmt.Errorf("%s: %s: %s: there is no %s %q, neither in the cluster nor in a file", d.Where, d, r.Field, r.Kind, r.Name))
		}
	}
	return err
}
