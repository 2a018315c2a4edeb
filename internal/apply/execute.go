package apply

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file executes one step of an apply plan, by calling the API operations that create or update
// the resource.

func writeVolume(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) (err error) {
	as := s.desired.(*argonv1.CreateVolumeRequest)
	if len(s.changes) == 0 {
		if as.GetLabels()[ComposeVolumeLabel] != "" { // The document has no size, so that the volume can be resized later.
			as.SizeBytes = cmp.Or(as.GetSizeBytes(), appplan.NewVolumeBytes)
		}
		res, err := mutate(ctx, c, c.Volumes.CreateVolume, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	// The calls below cannot carry the approved revision, because each of them changes it.
	now, err := query(ctx, c.Volumes.GetVolume, &argonv1.GetVolumeRequest{Name: s.Name})
	if err != nil {
		return err
	}
	approved := &argonv1.SetVolumeRequest{Revision: s.revision}
	if err := resource.CheckRevision(s.Kind, now.GetVolume().GetVolume().GetMeta(), approved); err != nil {
		return err
	}
	// Resize first, because a change of the store starts a move, during which a resize is refused.
	if slices.ContainsFunc(s.changes, func(c Change) bool { return c.Mask == "size_bytes" }) {
		if _, err := mutate(ctx, c, c.Volumes.ResizeVolume,
			&argonv1.ResizeVolumeRequest{Name: s.Name, SizeBytes: as.GetSizeBytes()}); err != nil {
			return err
		}
	}
	if slices.ContainsFunc(s.changes, func(c Change) bool { return under(c.Mask, []string{"storage", "labels", "replicas"}) }) {
		res, err := mutate(ctx, c, c.Volumes.SetVolume, &argonv1.SetVolumeRequest{
			Name: s.Name, Storage: as.GetStorage(), Replicas: as.GetReplicas(), Labels: as.GetLabels(),
			RemoveLabels: s.removeLabels,
		})
		if err != nil {
			return err
		}
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
	}
	if protect := s.protection(); protect != nil {
		if _, err := mutate(ctx, c, c.Volumes.SetVolume, &argonv1.SetVolumeRequest{Name: s.Name, DeletionProtection: protect}); err != nil {
			return err
		}
	}
	return nil
}

func writeApp(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) error {
	if err := c.pullImage(ctx, s, report); err != nil {
		return err
	}
	as := s.desired.(*argonv1.CreateAppRequest)
	if len(s.changes) == 0 {
		res, err := mutate(ctx, c, c.Apps.CreateApp, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	for _, use := range as.GetSpec().GetTemplate().GetContainer().GetSecrets() {
		use.Version = 0 // A file means the latest version, even if the app was rolled back from that version.
	}
	res, err := mutate(ctx, c, c.Apps.SetApp, &argonv1.SetAppRequest{
		Name: s.Name, Spec: as.GetSpec(), Labels: as.GetLabels(), RemoveLabels: s.removeLabels,
		DeletionProtection: s.protection(), Revision: s.revision,
	})
	report.Warnings = append(report.Warnings, res.GetWarnings()...)
	if err == nil && s.isComposeService() && as.GetSpec().GetJob().GetSchedule() == "" { // as "docker compose up" does
		_, err = mutate(ctx, c, c.Apps.StartApp, &argonv1.StartAppRequest{Name: s.Name})
	}
	return err
}

func writeShare(ctx context.Context, c Service, s Step, _ *argonv1.ApplyResponse) (err error) {
	as := s.desired.(*argonv1.CreateShareRequest)
	if len(s.changes) == 0 {
		_, err = mutate(ctx, c, c.Shares.CreateShare, as)
		return err
	}
	spec := proto.CloneOf(as.GetSpec())
	spec.Export = cmp.Or(spec.GetExport(), &argonv1.ShareExport{}) // an unset export would keep the old settings
	_, err = mutate(ctx, c, c.Shares.SetShare, &argonv1.SetShareRequest{
		Name: s.Name, Spec: spec, Labels: as.GetLabels(), RemoveLabels: s.removeLabels,
		DeletionProtection: s.protection(), Revision: s.revision,
	})
	return err
}

func writeMachine(ctx context.Context, c Service, s Step, report *argonv1.ApplyResponse) (err error) {
	as := s.desired.(*argonv1.CreateMachineRequest)
	if len(s.changes) == 0 {
		res, err := mutate(ctx, c, c.Machines.CreateMachine, as)
		report.Warnings = append(report.Warnings, res.GetWarnings()...)
		return err
	}
	if err := changeMachine(ctx, c, s, as, report); err != nil {
		return err
	}
	if err := applyMachineReplicas(ctx, c, s, as); err != nil {
		return err
	}
	for _, req := range s.resizes {
		if _, err := mutate(ctx, c, c.Volumes.ResizeVolume, req); err != nil {
			return err
		}
	}
	return nil
}

// protection returns the resource's new deletion protection setting, or nil if the step does not
// change that setting.
func (s Step) protection() *bool {
	as, ok := s.desired.(interface{ GetDeletionProtection() bool })
	if !ok || !slices.ContainsFunc(s.changes, func(c Change) bool { return c.Mask == "deletion_protection" }) {
		return nil
	}
	protect := as.GetDeletionProtection()
	return &protect
}

// mask returns the spec fields that the step changes.
func (s Step) mask() *fieldmaskpb.FieldMask {
	m := &fieldmaskpb.FieldMask{}
	for _, c := range s.changes {
		if path, ok := strings.CutPrefix(c.Mask, "spec."); ok && !slices.Contains(m.Paths, path) {
			m.Paths = append(m.Paths, path)
		}
	}
	return m
}

// changeMachine updates a machine's spec, and starts or stops it as needed.
func changeMachine(ctx context.Context, c Service, s Step, as *argonv1.CreateMachineRequest, report *argonv1.ApplyResponse) error {
	res, err := mutate(ctx, c, c.Machines.SetMachine, s.machineUpdate())
	if err != nil {
		return err
	}
	report.PendingRestart = res.GetPendingRestart()
	if !s.startsOrStops() {
		return nil
	}
	if as.GetStopped() {
		_, err = mutate(ctx, c, c.Machines.StopMachine, &argonv1.StopMachineRequest{Name: s.Name})
	} else {
		_, err = mutate(ctx, c, c.Machines.StartMachine, &argonv1.StartMachineRequest{Name: s.Name})
	}
	return err
}
