package apply

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/reference"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file reads the cluster's current resources for comparison with documents.

// object returns the key of a resource in State.
func object(kind, name string) resource.Object { return resource.Object{Kind: kind, Name: name} }

// State is a snapshot of the cluster's resources.
type State struct {
	// project is the key of the selected project.
	project string
	// resources holds one create request for each resource. The request would recreate that
	// resource in its current state.
	resources map[resource.Object]proto.Message
	// meta holds the metadata of each resource's record.
	meta map[resource.Object]*argonv1.Meta
	// names maps a kind and an ID or alias to the resource's name, for every resource that a
	// document may refer to.
	names map[resource.Object]string
	// auxiliary holds the names of volumes that are not disks, such as CDs and UEFI variables.
	auxiliary map[string]bool
	// shareVolumes holds the names of the volumes that belong to shares.
	shareVolumes map[string]bool
	// volumes holds the volumes' records by name.
	volumes map[string]*argonv1.Volume
	// exact holds the keys of names that are not aliases.
	exact map[resource.Object]bool
	// running holds the workloads that cannot be removed without force.
	running map[resource.Object]bool
	// halted holds the apps that are stopped, and the jobs whose last run has failed.
	halted map[resource.Object]bool
	// usedElsewhere holds the resources that another project uses.
	usedElsewhere map[resource.Object]bool
	// unread holds the kinds that the caller may not apply, whose resources are missing.
	unread map[string]bool
}

func newState() *State {
	return &State{
		resources:     map[resource.Object]proto.Message{},
		meta:          map[resource.Object]*argonv1.Meta{},
		names:         map[resource.Object]string{},
		exact:         map[resource.Object]bool{},
		auxiliary:     map[string]bool{},
		shareVolumes:  map[string]bool{},
		volumes:       map[string]*argonv1.Volume{},
		running:       map[resource.Object]bool{},
		usedElsewhere: map[resource.Object]bool{},
		unread:        map[string]bool{},
		halted:        map[resource.Object]bool{},
	}
}

func (p *State) add(kind string, meta *argonv1.Meta, as proto.Message) {
	key := object(kind, meta.GetName())
	p.resources[key], p.meta[key] = as, meta
	p.refer(kind, meta, meta.GetName())
}

// refer records that documents may refer to a resource by its ID or by any of the given aliases. An alias,
// such as an image's source, never hides the name or the ID of another resource.
func (p *State) refer(kind string, meta *argonv1.Meta, words ...string) {
	for _, word := range append(words, meta.GetId()) {
		key, exact := object(kind, word), word == meta.GetName() || word == meta.GetId()
		if exact || !p.exact[key] {
			p.names[key], p.exact[key] = meta.GetName(), exact
		}
	}
}

// ReadState reads the resources of the call's project and, for a cluster admin, the cluster-wide
// resources.
func ReadState(ctx context.Context, c Service) (*State, error) {
	p := newState()
	p.project = resource.ProjectFrom(ctx)
	p.names[object(catalog.KindNetwork, "user")] = "user"
	admin := resource.IsClusterAdmin(ctx, c.Env.CachedState(ctx))
	for _, k := range slices.Concat(kinds, referencedKinds) {
		if !admin && k.clusterWide() && k.write != nil {
			p.unread[k.name()] = true
			continue
		}
		read := k.read
		if read == nil {
			read = k.readResources
		}
		if err := read(p, ctx, c); err != nil {
			return nil, err
		}
	}
	for _, have := range p.resources {
		reference.Rename(have, p.nameOf)
	}
	return p, nil
}

// checkRead returns an error if the state lacks a kind, so that its resources would seem not to exist.
func (p *State) checkRead(kind string) error {
	if p.unread[kind] {
		return resource.Errorf(resource.ReasonNotAllowed, "only a cluster admin may use documents of the kind %s", kind)
	}
	return nil
}

// nameOf resolves a reference to the resource's name. An unknown reference is returned unchanged.
func (p *State) nameOf(r reference.Reference) string {
	return cmp.Or(p.names[object(r.Kind, fetch.Redact(r.Name))], r.Name) // an image's stored source has no credentials
}

func (p *State) readImages(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Images.ListImages, &argonv1.ListImagesRequest{})
	for _, i := range list.GetImages() {
		kind := catalog.KindImage
		if i.GetSourceFormat() == string(image.App) {
			kind = "app image"
		}
		words := []string{i.GetMeta().GetName()}
		if kind == catalog.KindImage || strings.Contains(i.GetSource(), "://") { // see resolveImages for tags and archives
			words = append(words, i.GetSource())
		}
		p.refer(kind, i.GetMeta(), words...)
	}
	return err
}

func (p *State) readVolumes(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Volumes.ListVolumes, &argonv1.ListVolumesRequest{})
	for _, view := range list.GetVolumes() {
		v := view.GetVolume()
		p.add(catalog.KindVolume, v.GetMeta(), &argonv1.CreateVolumeRequest{
			Name: v.GetMeta().GetName(), SizeBytes: v.GetSizeBytes(), Replicas: driver.ReplicasOf(v),
			Store: cmp.Or(v.GetStore(), driver.Default), Storage: driver.StorageOf(v),
			DeletionProtection: v.GetMeta().GetDeletionProtection(),
			Labels:             v.GetMeta().GetLabels(),
		})
		p.volumes[v.GetMeta().GetName()] = v
		p.auxiliary[v.GetMeta().GetName()] = v.GetMedium() != argonv1.Medium_MEDIUM_UNSPECIFIED
	}
	return err
}

func (p *State) readShares(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Shares.ListShares, &argonv1.ListSharesRequest{})
	for _, v := range list.GetShares() {
		meta := v.GetMeta()
		p.add(kindShare, meta, &argonv1.CreateShareRequest{
			Name: meta.GetName(), Spec: v.GetSpec(), Labels: meta.GetLabels(),
			DeletionProtection: meta.GetDeletionProtection(),
		})
		p.shareVolumes[v.GetVolume()] = true
		if m := v.GetFileServer().GetMachine(); m != nil { // firewall rules and floating IPs refer to the file server as a machine
			p.refer(catalog.KindMachine, m.GetMeta(), meta.GetName())
		}
	}
	return err
}

func (p *State) readMachines(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Machines.ListMachines, &argonv1.ListMachinesRequest{})
	for _, v := range list.GetMachines() {
		m := v.GetMachine()
		p.running[object(catalog.KindMachine, m.GetMeta().GetName())] = record.ToRun(m) || !record.AtRest(m)
		var volumes []*argonv1.AppVolume
		for i, at := range m.GetSpec().GetContainer().GetMounts() { // mounted volumes follow the boot disk
			volumes = append(volumes, &argonv1.AppVolume{
				Name: v.GetVolumeNames()[i+1], Path: at.GetPath(), ReadOnly: at.GetReadOnly(), NoCopy: at.GetNoCopy(),
				SubPath: at.GetSubPath(),
			})
		}
		m.Spec.VolumeIds = record.DesiredDisks(m)
		p.add(catalog.KindMachine, m.GetMeta(), &argonv1.CreateMachineRequest{
			Volumes: volumes, Name: m.GetMeta().GetName(), Labels: m.GetMeta().GetLabels(), Spec: m.GetSpec(),
			Stopped:            m.GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING,
			DeletionProtection: m.GetMeta().GetDeletionProtection(),
		})
	}
	return err
}

func (p *State) readApps(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Apps.ListApps, &argonv1.ListAppsRequest{})
	for _, v := range list.GetApps() {
		app := v.GetApp()
		if record.IsShare(app) || record.ServerMount(app.GetSpec().GetTemplate()) != nil {
			continue
		}
		finished := app.GetRunEnded() != nil && app.GetSpec().GetJob().GetSchedule() == ""
		p.running[object(catalog.KindApp, app.GetMeta().GetName())] = app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING &&
			!finished
		p.halted[object(catalog.KindApp, app.GetMeta().GetName())] = app.GetDesired() == argonv1.DesiredState_DESIRED_STATE_STOPPED ||
			finished && v.GetFailed() > 0
		p.add(catalog.KindApp, app.GetMeta(), &argonv1.CreateAppRequest{
			Name: app.GetMeta().GetName(), Spec: app.GetSpec(), Labels: app.GetMeta().GetLabels(),
			DeletionProtection: app.GetMeta().GetDeletionProtection(),
		})
		for _, m := range v.GetInstances() { // firewall rules and floating IPs refer to instances as machines
			p.refer(catalog.KindMachine, m.GetMachine().GetMeta(), m.GetMachine().GetMeta().GetName())
		}
	}
	return err
}

func (p *State) readServers(ctx context.Context, c Service) error {
	st, err := c.Env.CurrentState(ctx)
	if err != nil {
		return err
	}
	for s := range st.Servers.Values() {
		p.refer(catalog.KindServer, s.GetMeta(), s.GetMeta().GetName())
	}
	return nil
}
