package apply

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"google.golang.org/protobuf/proto"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/image"
	"github.com/argon-cluster/argon/internal/image/fetch"
	"github.com/argon-cluster/argon/internal/volume/driver"
)

// This file reads the cluster's current resources for comparison with documents.

// State is a snapshot of the cluster's resources, keyed by "KIND NAME".
type State struct {
	// resources holds the create request that would recreate each resource in its current state.
	resources map[string]proto.Message
	// revisions holds the revision of each resource's record.
	revisions map[string]int64
	// names maps "KIND ID" and "KIND ALIAS" to the resource's name, for every resource that a
	// document may refer to.
	names map[string]string
	// auxiliary holds the names of volumes that are not disks, such as CDs and UEFI variables.
	auxiliary map[string]bool
	// volumes holds the volumes' records by name.
	volumes map[string]*argonv1.Volume
	// running holds the keys of the workloads that cannot be removed without force.
	running map[string]bool
}

func newState() *State {
	return &State{map[string]proto.Message{}, map[string]int64{}, map[string]string{}, map[string]bool{}, map[string]*argonv1.Volume{}, map[string]bool{}}
}

func (p *State) add(kind string, meta *argonv1.Meta, as proto.Message) {
	of := kind + " " + meta.GetName()
	p.resources[of], p.revisions[of] = as, meta.GetRevision()
	p.refer(kind, meta, meta.GetName())
}

// refer registers a resource's ID and the given aliases.
func (p *State) refer(kind string, meta *argonv1.Meta, words ...string) {
	for _, word := range append(words, meta.GetId()) {
		p.names[kind+" "+word] = meta.GetName()
	}
}

// ReadState reads all resources from the cluster.
func ReadState(ctx context.Context, c Service) (*State, error) {
	p := newState()
	for _, k := range kinds {
		if err := k.read(p, ctx, c); err != nil {
			return nil, err
		}
	}
	if err := errors.Join(p.readImages(ctx, c), p.readSecretsAndServers(ctx, c)); err != nil {
		return nil, err
	}
	for _, have := range p.resources {
		Rename(have, p.nameOf)
	}
	return p, nil
}

// nameOf resolves a reference to the resource's name. An unknown reference is returned unchanged.
func (p *State) nameOf(r Reference) string {
	return cmp.Or(p.names[r.Kind+" "+fetch.Redact(r.Name)], r.Name) // an image's stored source has no credentials
}

func (p *State) readImages(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Images.ListImages, &argonv1.ListImagesRequest{})
	for _, i := range list.GetImages() {
		kind := "image"
		if i.GetSourceFormat() == string(image.App) {
			kind = "app image"
		}
		words := []string{i.GetMeta().GetName(), i.GetSource()}
		if reference, ok := strings.CutPrefix(i.GetSource(), image.RegistryScheme); ok {
			words = append(words, reference)
		}
		p.refer(kind, i.GetMeta(), words...)
	}
	return err
}

func (p *State) readNetworks(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Networks.ListNetworks, &argonv1.ListNetworksRequest{})
	for _, v := range list.GetNetworks() {
		n := v.GetNetwork()
		p.add("network", n.GetMeta(), &argonv1.CreateNetworkRequest{Name: n.GetMeta().GetName(), Spec: n.GetSpec()})
	}
	p.names["network user"] = "user"
	return err
}

func (p *State) readVolumes(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Volumes.ListVolumes, &argonv1.ListVolumesRequest{})
	for _, view := range list.GetVolumes() {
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

func (p *State) readMachines(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Machines.ListMachines, &argonv1.ListMachinesRequest{})
	for _, v := range list.GetMachines() {
		m := v.GetMachine()
		p.running["machine "+m.GetMeta().GetName()] = record.ToRun(m) || !record.AtRest(m)
		var volumes []*argonv1.AppVolume
		for i, at := range m.GetSpec().GetContainer().GetMounts() { // mounted volumes follow the boot disk
			volumes = append(volumes, &argonv1.AppVolume{Name: v.GetVolumeNames()[i+1], Path: at.GetPath(), ReadOnly: at.GetReadOnly()})
		}
		p.add("machine", m.GetMeta(), &argonv1.CreateMachineRequest{
			Volumes: volumes, Name: m.GetMeta().GetName(), Labels: m.GetMeta().GetLabels(), Spec: m.GetSpec(), Stopped: m.GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING,
			DeletionProtection: m.GetMeta().GetDeletionProtection(),
		})
	}
	return err
}

func (p *State) readApps(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Apps.ListApps, &argonv1.ListAppsRequest{})
	for _, v := range list.GetApps() {
		g := v.GetApp()
		finished := g.GetRunEnded() != nil && g.GetSpec().GetJob().GetSchedule() == ""
		p.running["app "+g.GetMeta().GetName()] = g.GetDesired() == argonv1.DesiredState_DESIRED_STATE_RUNNING && !finished
		p.add("app", g.GetMeta(), &argonv1.CreateAppRequest{Name: g.GetMeta().GetName(), Spec: g.GetSpec(), Labels: g.GetMeta().GetLabels(), DeletionProtection: g.GetMeta().GetDeletionProtection()})
		for _, m := range v.GetInstances() { // firewall rules and floating IPs refer to instances as machines
			p.refer("machine", m.GetMachine().GetMeta(), m.GetMachine().GetMeta().GetName())
		}
	}
	return err
}

func (p *State) readFirewallRules(ctx context.Context, c Service) error {
	list, err := query(ctx, c.Firewall.ListFirewallRules, &argonv1.ListFirewallRulesRequest{})
	for _, v := range list.GetRules() {
		r := v.GetRule()
		p.add("firewall", r.GetMeta(), &argonv1.CreateFirewallRuleRequest{Name: r.GetMeta().GetName(), Spec: r.GetSpec()})
	}
	return err
}

func (p *State) readFloatingIPs(ctx context.Context, c Service) error {
	list, err := query(ctx, c.FloatingIPs.ListFloatingIPs, &argonv1.ListFloatingIPsRequest{})
	for _, v := range list.GetFloatingIps() {
		a := v.GetFloatingIp()
		p.add("floating-ip", a.GetMeta(), &argonv1.CreateFloatingIPRequest{Name: a.GetMeta().GetName(), Spec: a.GetSpec()})
	}
	return err
}

// readSecretsAndServers reads the names that documents can refer to but not define.
func (p *State) readSecretsAndServers(ctx context.Context, c Service) error {
	st, err := c.Parts.CurrentState(ctx)
	if err != nil {
		return err
	}
	for s := range st.Secrets.Values() {
		p.refer("secret", s.GetMeta(), s.GetMeta().GetName())
	}
	for s := range st.Servers.Values() {
		p.refer("server", s.GetMeta(), s.GetMeta().GetName())
	}
	return nil
}
