package apply

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/types/known/fieldmaskpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/app"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/control/apply"
	"github.com/argon-cluster/argon/internal/image"
)

// This file: what `argon apply` has found is carried out.

// Execute makes and changes things, and waits until programs and machines run. What leads to them
// comes after that: a copy is there only then.
func Execute(ctx context.Context, sess *session.Session, c *client.Client, desired []*apply.Document, steps []Step, wait cliflag.Wait) error {
	for _, s := range steps { // what can't be fetched is found before anything is made
		if err := fetchImage(ctx, sess, c, s); err != nil {
			return fmt.Errorf("%s: %w", s.Where, err)
		}
	}
	late := func(s Step) bool { return s.Kind == "floating-ip" || s.Kind == "firewall" && namesMachines(s) }
	do := func(when bool) error {
		for _, s := range steps {
			if late(s) != when {
				continue
			}
			line := sess.StartProgress(s.Document.String())
			err := take(ctx, sess, c, s)
			line.Stop()
			if err != nil {
				return fmt.Errorf("%s: %w", s.Where, err)
			}
		}
		return nil
	}
	if err := do(false); err != nil {
		return err
	}
	if !wait.NoWait {
		if err := awaitAll(ctx, sess, c, desired, steps, wait); err != nil {
			return err
		}
	}
	return do(true)
}

// fetchImage has the cluster have the image that a step needs.
func fetchImage(ctx context.Context, sess *session.Session, c *client.Client, s Step) (err error) {
	switch as := s.as.(type) {
	case *argonv1.CreateAppRequest:
		if of := as.GetSpec().GetTemplate().GetContainer(); !of.GetBus() && of.GetImageId() != "" {
			of.ImageId, _, err = imagecmd.ResolveApp(ctx, sess, c, of.GetImageId(), s.Name)
		}
	case *argonv1.CreateMachineRequest:
		switch of := as.GetSpec().GetContainer(); {
		case len(s.changes) > 0: // its disk is there
		case of != nil:
			as.Image, _, err = imagecmd.ImportApp(ctx, sess, c, image.AppDisk, of.GetImageId(), s.Name)
			of.ImageId = ""
		default:
			as.Image, err = imagecmd.Resolve(ctx, sess, c, as.GetImage())
		}
	}
	return err
}

func namesMachines(s Step) bool {
	return slices.ContainsFunc(apply.References(s.as), func(r apply.Reference) bool { return r.Kind == "machine" })
}

// awaitAll waits for all programs and machines that are to run.
func awaitAll(ctx context.Context, sess *session.Session, c *client.Client, desired []*apply.Document, steps []Step, wait cliflag.Wait) error {
	for _, d := range desired {
		switch d.Kind {
		case "app":
			now, err := client.Call(ctx, c.Apps.GetApp, &argonv1.GetAppRequest{Name: d.Name})
			if err != nil {
				return err
			}
			v, err := app.Follow(ctx, sess, c, d.Name, now.GetApp().GetApp().GetRevision(), wait)
			if i := slices.IndexFunc(steps, func(s Step) bool { return s.Document == d }); err == nil && i >= 0 {
				err = app.AwaitVolumeGrowth(ctx, c, steps[i].volumesBefore, v)
			}
			if err != nil {
				return err
			}
		case "machine":
			now, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: d.Name})
			if err != nil {
				return err
			}
			if now.GetMachine().GetMachine().GetRun().GetDesired() != argonv1.DesiredState_DESIRED_STATE_RUNNING {
				continue
			}
			line := sess.StartProgress(d.String())
			_, err = machine.Follow(ctx, c, d.Name, wait, machine.UntilRunning(), line.Set)
			line.Stop()
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// take carries out one step.
func take(ctx context.Context, sess *session.Session, c *client.Client, s Step) (err error) {
	isNew := len(s.changes) == 0
	switch as := s.as.(type) {
	case *argonv1.CreateNetworkRequest:
		if isNew {
			_, err = client.Call(ctx, c.Networks.CreateNetwork, as)
			return err
		}
		_, err = client.Call(ctx, c.Networks.SetNetwork, &argonv1.SetNetworkRequest{Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision})
	case *argonv1.CreateVolumeRequest:
		if isNew {
			res, err := client.Call(ctx, c.Volumes.CreateVolume, as)
			sess.Warn(res.GetWarnings())
			return err
		}
		if slices.ContainsFunc(s.changes, func(c apply.Change) bool { return under(c.Mask, []string{"storage", "labels", "replicas"}) }) {
			res, err := client.Call(ctx, c.Volumes.SetVolume, &argonv1.SetVolumeRequest{Name: s.Name, Storage: as.GetStorage(), Replicas: as.GetReplicas(), Labels: as.GetLabels(), RemoveLabels: s.unlabel})
			if err != nil {
				return err
			}
			sess.Warn(res.GetWarnings())
		}
		if protect := s.protection(); protect != nil {
			if _, err := client.Call(ctx, c.Volumes.SetVolume, &argonv1.SetVolumeRequest{Name: s.Name, DeletionProtection: protect}); err != nil {
				return err
			}
		}
		if slices.ContainsFunc(s.changes, func(c apply.Change) bool { return c.Mask == "size_bytes" }) {
			_, err = client.Call(ctx, c.Volumes.ResizeVolume, &argonv1.ResizeVolumeRequest{Name: s.Name, SizeBytes: as.GetSizeBytes()})
		}
	case *argonv1.CreateAppRequest:
		if isNew {
			_, err = client.Call(ctx, c.Apps.CreateApp, as)
			return err
		}
		_, err = client.Call(ctx, c.Apps.SetApp, &argonv1.SetAppRequest{Name: s.Name, Spec: as.GetSpec(), Labels: as.GetLabels(), RemoveLabels: s.unlabel, DeletionProtection: s.protection(), Revision: s.revision})
	case *argonv1.CreateMachineRequest:
		if isNew {
			res, err := client.Call(ctx, c.Machines.CreateMachine, as)
			sess.Warn(res.GetWarnings())
			return err
		}
		if err := changeMachine(ctx, sess, c, s, as); err != nil {
			return err
		}
		if err := applyMachineReplicas(ctx, c, s, as); err != nil {
			return err
		}
		return app.ResizeVolumes(ctx, c, s.resizes)
	case *argonv1.CreateFirewallRuleRequest:
		if isNew {
			_, err = client.Call(ctx, c.Firewall.CreateFirewallRule, as)
			return err
		}
		_, err = client.Call(ctx, c.Firewall.SetFirewallRule, &argonv1.SetFirewallRuleRequest{Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Revision: s.revision})
	case *argonv1.CreateFloatingIPRequest:
		if isNew {
			_, err = client.Call(ctx, c.FloatingIPs.CreateFloatingIP, as)
			return err
		}
		_, err = client.Call(ctx, c.FloatingIPs.SetFloatingIP, &argonv1.SetFloatingIPRequest{Name: s.Name, To: as.GetSpec().GetTo(), Revision: s.revision})
	}
	return err
}

// protection returns the new deletion protection, or nil if the step does not change it.
func (s Step) protection() *bool {
	as, ok := s.as.(interface{ GetDeletionProtection() bool })
	if !ok || !slices.ContainsFunc(s.changes, func(c apply.Change) bool { return c.Mask == "deletion_protection" }) {
		return nil
	}
	protect := as.GetDeletionProtection()
	return &protect
}

// mask names the fields of its spec that change.
func (s Step) mask() *fieldmaskpb.FieldMask {
	m := &fieldmaskpb.FieldMask{}
	for _, c := range s.changes {
		if path, ok := strings.CutPrefix(c.Mask, "spec."); ok && !slices.Contains(m.Paths, path) {
			m.Paths = append(m.Paths, path)
		}
	}
	return m
}

// changeMachine changes a machine's spec and ports, and has it run or stop.
func changeMachine(ctx context.Context, sess *session.Session, c *client.Client, s Step, as *argonv1.CreateMachineRequest) error {
	now, err := client.Call(ctx, c.Machines.GetMachine, &argonv1.GetMachineRequest{Name: s.Name})
	if err != nil {
		return err
	}
	req := &argonv1.SetMachineRequest{Name: s.Name, Spec: as.GetSpec(), UpdateMask: s.mask(), Labels: as.GetLabels(), RemoveLabels: s.unlabel, DeletionProtection: s.protection(), Revision: s.revision}
	req.UpdateMask.Paths = slices.DeleteFunc(req.GetUpdateMask().GetPaths(), func(path string) bool { return path == "ports" }) // see below
	had, want := now.GetMachine().GetMachine().GetSpec().GetPorts(), as.GetSpec().GetPorts()
	lacks := func(list []*argonv1.PublishedPort, p *argonv1.PublishedPort) bool {
		return !slices.ContainsFunc(list, func(o *argonv1.PublishedPort) bool {
			return o.GetClusterPort() == p.GetClusterPort() && o.GetGuestPort() == p.GetGuestPort() && o.GetUdp() == p.GetUdp()
		})
	}
	for _, p := range had {
		switch {
		case !lacks(want, p):
		case p.GetUdp():
			req.UnpublishUdp = append(req.UnpublishUdp, p.GetClusterPort())
		default:
			req.Unpublish = append(req.Unpublish, p.GetClusterPort())
		}
	}
	for _, p := range want {
		if lacks(had, p) {
			req.Publish = append(req.Publish, p)
		}
	}
	res, err := client.Call(ctx, c.Machines.SetMachine, req)
	if err != nil {
		return err
	}
	for _, later := range res.GetPendingRestart() {
		fmt.Fprintf(sess.Err, "%s: from its next start on: %s\n", s.Document, later)
	}
	if !slices.ContainsFunc(s.changes, func(c apply.Change) bool { return c.Mask == "stopped" }) {
		return nil
	}
	if as.GetStopped() {
		_, err = client.Call(ctx, c.Machines.StopMachine, &argonv1.StopMachineRequest{Name: s.Name})
	} else {
		_, err = client.Call(ctx, c.Machines.StartMachine, &argonv1.StartMachineRequest{Name: s.Name})
	}
	return err
}
