package apiview

import (
	"cmp"
	"slices"
	"strings"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/quarantine"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/placement"
	"github.com/argon-cluster/argon/internal/volume/driver"
	"github.com/argon-cluster/argon/internal/volume/lineage"
)

// Volume returns the public form of a volume.
func Volume(st *catalog.State, v *catalogv1.Volume) *argonv1.Volume {
	out := resource.Present(st, &argonv1.Volume{Status: volumeStatus(st, v)}, v, VolumeSpec(st, v))
	if id := v.GetCheckpointId(); id != "" {
		out.Meta.ManagedBy = "checkpoint " + cmp.Or(st.Checkpoints.Get(id).GetMeta().GetName(), id)
	}
	failure := cmp.Or(MoveProblem(v), v.GetMove().GetProblem(), v.GetRestore().GetProblem(), FlattenProblem(st, v))
	schema.SetConditions(out, volumeProgress(v, out.GetStatus()), failure)
	return out
}

// volumeProgress reports why a volume is not ready, or returns "".
func volumeProgress(v *catalogv1.Volume, s *argonv1.VolumeStatus) string {
	switch {
	case s.GetHealth() != argonv1.VolumeHealth_VOLUME_HEALTH_HEALTHY:
		return strings.TrimSuffix(record.FormatEnum(s.GetHealth())+": "+s.GetAdvice(), ": ")
	case record.Growing(v), v.GetMove() != nil, v.GetRestore() != nil, v.GetRollbackTo() != 0, s.GetFlattening(),
		v.GetTemporaryFor() != nil:
		return cmp.Or(strings.Join(s.GetActivity(), "; "), "being filled")
	}
	return ""
}

// VolumeSpec returns the spec that describes a volume once its resize and its move have finished.
func VolumeSpec(st *catalog.State, v *catalogv1.Volume) *argonv1.VolumeSpec {
	s := &argonv1.VolumeSpec{SizeBytes: desiredSize(v), Storage: storageOf(v), Image: imageOf(st, v)}
	if _, external := driver.Engine(s.GetStorage().GetStore()); external == "" {
		s.Replicas = v.GetDesiredReplicas()
	}
	if driver.Of(v).Local {
		s.Store, s.On = v.GetStore(), st.Servers.Get(driver.Home(v)).GetMeta().GetName()
	}
	return s
}

func desiredSize(v *catalogv1.Volume) uint64 { return max(v.GetSizeBytes(), v.GetDesiredSizeBytes()) }

func storageOf(v *catalogv1.Volume) *argonv1.Storage {
	s := cmp.Or(driver.Constraints(v.GetStorage()), &argonv1.Storage{})
	s.Store = cmp.Or(v.GetMove().GetStore(), driver.StoreName(v))
	return s
}

// imageOf returns the name of the image that a volume was created from, if that image still exists.
func imageOf(st *catalog.State, v *catalogv1.Volume) string {
	return st.Images.Get(v.GetImageId()).GetMeta().GetName()
}

func volumeStatus(st *catalog.State, v *catalogv1.Volume) *argonv1.VolumeStatus {
	id := v.GetMeta().GetId()
	health, advice := VolumeHealth(st, v)
	if reason := quarantine.Reason(st, catalog.KindVolume, v); reason != "" {
		advice = record.Hint(reason)
	}
	s := schema.Pick(&argonv1.VolumeStatus{
		Health: health, Advice: advice.GetText(), Hints: resource.Actionable(advice), Activity: activity(st, v),
		Store: driver.StoreName(v), Engine: cmp.Or(v.GetStore(), driver.Default), Primary: st.VolumeStatus.Get(id),
		Base: baseName(st, v.GetBase()), Clones: resource.NamesOf(lineage.Clones(st, id, 0)), Trusted: record.Trusted(v),
	}, v, v.GetBase())
	s.DamagedRanges = record.DamagedRanges(v)
	for m := range st.MachinesOf(id) {
		s.Machine = m.GetMeta().GetName()
	}
	if a := v.GetAttachment(); a != nil {
		s.Servers = []string{resource.ServerName(st, a.GetServerId())}
	}
	for _, r := range v.GetReplicas() {
		s.Servers = append(s.Servers, resource.ServerName(st, r.GetServerId()))
		if u := placement.ReplicaUsage(st, v, r); u != nil {
			s.Usage = append(s.Usage, u)
		}
	}
	slices.Sort(s.Servers)
	s.Servers = slices.Compact(s.Servers)
	return s
}

// VolumeHealth returns a volume's health and advice on what to do about it, as its store reports them.
func VolumeHealth(st *catalog.State, v *catalogv1.Volume) (health argonv1.VolumeHealth, advice *argonv1.Hint) {
	return driver.For(v).Health(st, v)
}
