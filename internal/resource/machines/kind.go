package machines

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/schema"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/apiview"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/schedule/placement"
)

// Kind returns the rules of machines.
func Kind() standard.Kind { return rules(false) }

// rules implements Kind. If imported is set, a new machine owns the volumes in its spec, which an import has filled.
func rules(imported bool) standard.Kind {
	return standard.Rules[*catalogv1.Machine, *argonv1.Machine]{
		Derive: func(st *catalog.State, m *catalogv1.Machine) proto.Message { return apiview.MachineSpec(st, m) },
		Check:  checkRequest,
		Validate: func(m *catalogv1.Machine) error {
			if record.IsInstance(m) { // The rules of its app apply.
				return nil
			}
			return checkSpec(m.GetMeta().GetName(), m.GetSpec())
		},
		Expand: func(ctx context.Context, w standard.Write, old, m *catalogv1.Machine) error {
			if old == nil {
				return planCreation(ctx, w, m, imported)
			}
			return planUpdate(ctx, w, old, m)
		},
		Plan: plan, Delete: planDeletion, Unlisted: record.IsInstance, View: apiview.Machine,
	}
}

// checkRequest also sets the defaults that depend on the image or on the current spec.
func checkRequest(ctx context.Context, w standard.Write, old, m *catalogv1.Machine) error {
	if err := resource.CheckRequestedGrants(ctx, w.State, old.GetSpec(), m.GetSpec()); err != nil {
		return err
	}
	if old == nil {
		return setDefaults(w.State, m)
	}
	keepSettings(w, old, m)
	if s := m.GetSpec(); !record.IsInstance(old) && (s.GetCpus() == 0 || s.GetMemoryBytes() == 0) {
		return checkSpec(m.GetMeta().GetName(), s) // This refuses 0, which the default would replace.
	}
	return rejectInstance(old)
}

func subject(m *catalogv1.Machine) resource.Object {
	return resource.Object{Kind: catalog.KindMachine, Name: m.GetMeta().GetName()}
}

// firstDerivedField is the number of the first field of MachineSpec that the catalog does not store.
const firstDerivedField = 50

// storedSpec returns a copy of a spec without the fields that apiview.MachineSpec derives.
func storedSpec(s *argonv1.MachineSpec) *argonv1.MachineSpec {
	s = proto.CloneOf(s)
	for f := range s.ProtoReflect().Range {
		if f.Number() >= firstDerivedField {
			s.ProtoReflect().Clear(f)
		}
	}
	s.VolumeIds = nil
	return s
}

// plan checks a machine against the cluster. It applies to every writer of a spec: a creation, an update, a clone, a
// restore and a resume from a checkpoint.
func plan(_ context.Context, w standard.Write, old, m *catalogv1.Machine) error {
	st, s := w.State, m.GetSpec()
	if name := m.GetMeta().GetName(); name != old.GetMeta().GetName() {
		if err := checkNameFree(st, name); err != nil {
			return err
		}
	}
	if err := claimPorts(st, w.Txn, old, m); err != nil {
		return err
	}
	if err := CheckShares(st, subject(m), s, nil); err != nil {
		return err
	}
	if !schema.EqualAt(old, m, "spec.container") {
		if err := checkMachineApp(st, m); err != nil {
			return err
		}
	}
	if !schema.EqualAt(old, m, "spec.direct_boot") {
		if err := checkBootImages(st, m); err != nil {
			return err
		}
	}
	after, _ := w.Txn.Preview(st) // It has the new media.
	return cmp.Or(checkPlatform(m, placement.HasFloppy(after, m)), checkBoot(after, m))
}

// planDeletion also removes the disks that the machine owns, unless the request asks to keep them.
func planDeletion(_ context.Context, w standard.Write, m *catalogv1.Machine) error {
	st, is := w.State, subject(m)
	if c := m.GetInstanceOf(); c != nil && !record.IsFileServer(m.GetSpec()) {
		return resource.Errorf(resource.ReasonUnsuitable, "%s is an instance of app %s and cannot be removed on its own", is, c.GetApp()).
			Suggest(resource.Remedy(resource.ActionScale, "app", c.GetApp()), resource.Remedy(resource.ActionRemove, "app", c.GetApp()))
	}
	var removed []string
	w.AfterCommit(func(ctx context.Context) error { return awaitRemoval(ctx, w.Env, m, removed) })
	if err := rejectInstance(m); err != nil || resource.IsDeleting(m) {
		return err
	}
	if err := cmp.Or(resource.CheckStoppable(st, m, "remove "+is.String()), checkRemovable(m, w.Deletion.GetForce())); err != nil {
		return err
	}
	m.Run.Desired, m.Run.ForceStop = argonv1.DesiredState_DESIRED_STATE_REMOVED, true
	losses := volumes.MachineLosses(st, m)
	for _, id := range m.GetSpec().GetVolumeIds() {
		switch v := st.Volumes.Get(id); {
		case v == nil || w.Deletion.GetKeepVolumes():
		case v.GetOwnerMachineId() != m.GetMeta().GetId():
			w.Report.KeptVolumes = append(w.Report.KeptVolumes, v.GetMeta().GetName())
		default:
			removed, losses = append(removed, id), append(losses, volumes.VolumeLosses(st, v)...)
			if err := volumes.PlanRemove(st, w.Txn, v); err != nil {
				return err
			}
		}
	}
	return resource.CheckLosses(is, w.Deletion, losses)
}

// checkRemovable returns an error if the machine is running or starting and force is false.
func checkRemovable(m *catalogv1.Machine, force bool) error {
	if force || !record.ToRun(m) && record.AtRest(m) {
		return nil
	}
	return resource.Errorf(resource.ReasonRunning,
		"%s is running or starting: stop it first, or remove it with --force",
		subject(m))
}

// awaitRemoval waits until a machine and the given volumes are gone. Servers that are down clean up later.
func awaitRemoval(ctx context.Context, env *resource.Env, m *catalogv1.Machine, volumeIDs []string) error {
	var held error
	_, err := env.Await(ctx, func(st *catalog.State) bool {
		now := st.Machines.Get(m.GetMeta().GetId())
		held = resource.CheckStoppable(st, now, "finish removing "+subject(m).String())
		remains := func(id string) bool { return !volumes.IsRemoved(st, id) }
		return held != nil || now == nil && !slices.ContainsFunc(volumeIDs, remains)
	})
	return cmp.Or(err, held)
}
