package backupjob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/access"
	"github.com/argon-cluster/argon/internal/resource/apps"
	"github.com/argon-cluster/argon/internal/resource/backups/backupplan"
	"github.com/argon-cluster/argon/internal/resource/images"
	"github.com/argon-cluster/argon/internal/resource/machines"
	"github.com/argon-cluster/argon/internal/resource/networks"
	"github.com/argon-cluster/argon/internal/resource/secrets"
	"github.com/argon-cluster/argon/internal/resource/shares"
	"github.com/argon-cluster/argon/internal/resource/standard"
	"github.com/argon-cluster/argon/internal/resource/volumes"
)

// stableTime is how long a workload must stay up to pass a drill, so that a crash loop does not.
const stableTime = 5 * time.Second

// drill restores the job's backups into temporary projects, and checks that the workloads start.
func (j *job) drill(ctx context.Context) (string, error) {
	// An earlier attempt may have begun to clean up, so each attempt starts from the beginning.
	err := j.retry(ctx, func(ctx context.Context) error {
		if err := j.removeDrill(ctx); err != nil {
			return err
		}
		return j.update(ctx, func(own *argonv1.BackupJob) {
			for _, e := range own.GetEntries() {
				e.Restored = false
			}
		})
	})
	if err != nil {
		return "", err
	}
	err = j.restoreEntries(ctx, func(r *restoreJob) error {
		j.meter.set("waiting for the workloads to start", 0, 0)
		deadline := time.Now().Add(j.spec.GetStartTimeout().AsDuration())
		workloads := ofKinds(r.entries, catalog.KindMachine, catalog.KindApp, catalog.KindShare)
		return r.forEach(ctx, workloads, func(e *restorer, ctx context.Context) error { return e.awaitStart(ctx, deadline) })
	})
	if err != nil {
		return "", err
	}
	return summarize(j.current(), j.Now())
}

// createProject creates the temporary project of a drill's entry.
func (r *restorer) createProject(ctx context.Context) error {
	st, err := r.CurrentState(ctx)
	if err != nil || !r.isDrill() || backupplan.InDrill(st, r.to.GetProject()) {
		return err
	}
	return r.addProject(ctx, &catalogv1.Project{
		Meta: &argonv1.Meta{Name: r.to.GetProject()}, DrillJobId: r.id,
		Spec: &argonv1.ProjectSpec{
			Description: "Temporary project of backup job " + r.spec.GetMeta().GetName(),
			Quota:       proto.CloneOf(st.ProjectByKey(r.entry().GetSubject().GetProject()).GetSpec().GetQuota()),
		},
	})
}

// isolate removes everything from a spec with which a drill's copy could affect the outside world or
// take resources from the original.
func isolate(s *argonv1.MachineSpec) {
	s.Ports, s.DevicePools, s.Cpuset, s.HugePageBytes, s.CheckpointInterval = nil, nil, "", 0, nil
	if c := s.GetContainer(); c != nil {
		c.HostNetwork, c.ApiAccess = false, false
		s.Shares = slices.DeleteFunc(s.Shares, func(use *argonv1.ShareMount) bool {
			if use.GetExternal() != "" {
				c.Tmpfs = append(c.Tmpfs, &argonv1.TmpfsMount{Path: use.GetPath()})
			}
			return use.GetExternal() != ""
		})
	}
	if s.Priority = argonv1.Priority_PRIORITY_LOW; len(s.GetNetworks()) == 0 {
		s.Networks = networks.BlankInterfaces(1)
	}
	for i, nic := range s.GetNetworks() {
		s.Networks[i] = &argonv1.NetworkInterface{NetworkId: cmp.Or(nic.GetNetworkId(), record.DefaultNetwork), Aliases: nic.GetAliases()}
	}
}

func (r *restorer) awaitStart(ctx context.Context, deadline time.Time) error {
	hadAgent := r.definition.GetMachine().GetStatus().GetGuest() != nil
	if r.to.GetKind() == catalog.KindMachine && record.ToRun(r.definition.GetMachine()) && !hadAgent {
		r.notef("without a guest agent, the drill checks only that the machine is powered on")
	}
	lastDown := time.Now()
	return r.poll(ctx, func(st *catalog.State) (bool, error) {
		w, err := backupplan.Find(st, r.to)
		if problem := startProblem(st, w, hadAgent); problem != "" {
			if lastDown = time.Now(); lastDown.After(deadline) {
				return false, fmt.Errorf("did not start within %v: %s", r.spec.GetStartTimeout().AsDuration(), problem)
			}
		}
		return time.Since(lastDown) >= stableTime, err
	})
}

// startProblem describes why a workload that should run is not up, or returns "".
func startProblem(st *catalog.State, w backupplan.Workload, needsAgent bool) string {
	describe := func(m *catalogv1.Machine) string {
		return cmp.Or(m.GetStatus().GetReason(), m.GetStatus().GetLastFailure(), record.FormatEnum(m.GetStatus().GetState()))
	}
	switch m := w.Machine; {
	case m != nil && !record.ToRun(m) && m.GetStatus().GetStarts() == 0: // It was stopped at the time of the backup.
	case m != nil && !record.Running(m):
		return describe(m)
	case m != nil && needsAgent && m.GetStatus().GetGuest() == nil:
		return "the guest agent does not respond"
	case w.App != nil && w.App.GetSpec().GetJob() == nil:
		view := apps.View(st, w.App)
		if view.GetStatus().GetHealthy()+view.GetStatus().GetDone() >= view.GetStatus().GetDesiredInstances() {
			return ""
		}
		problem := cmp.Or(w.App.GetProblem(), w.App.GetWaitingFor())
		for m := range st.InstancesOf(w.Meta.GetId()) {
			if !record.Healthy(m) {
				problem = cmp.Or(problem, describe(m))
			}
		}
		return fmt.Sprintf("%d of %d instances are healthy: %s",
			view.GetStatus().GetHealthy(), view.GetStatus().GetDesiredInstances(), problem)
	}
	return ""
}

// removeDrill removes the job's temporary projects with everything in them. It also tries to remove the
// projects that ended drills have left behind.
func (j *job) removeDrill(ctx context.Context) error {
	st, err := j.CurrentState(ctx)
	if err != nil {
		return err
	}
	var failures []error
	for p := range st.Projects.Values() {
		name, owner := p.GetMeta().GetName(), p.GetDrillJobId()
		if owner == "" || owner != j.id && record.JobActive(st.BackupJobs.Get(owner)) {
			continue
		}
		j.meter.set("removing the copies", 0, 0)
		switch err := j.removeProject(resource.WithProject(ctx, name), st.In(name)); {
		case err == nil:
		case owner == j.id:
			failures = append(failures, resource.Errorf(resource.ReasonBusy, "remove the drill's project %s: %w", name, err))
		default:
			j.warnf("remove project %s of an earlier drill: %v", name, err)
		}
	}
	return errors.Join(failures...)
}

// removeProject removes the selected project and its contents, dependents first.
func (j *job) removeProject(ctx context.Context, st *catalog.State) (first error) {
	ctx, cancel := context.WithTimeout(ctx, transientLimit)
	defer cancel()
	note := func(err error) {
		if reasonOf(err) != resource.ReasonNotFound {
			first = cmp.Or(first, err)
		}
	}
	env := j.Env
	for m := range st.Machines.InProject() {
		if m.GetInstanceOf() == nil {
			note(standard.Delete(ctx, env, machines.Kind(), m.GetMeta().GetName()))
		}
	}
	for app := range st.Apps.InProject() {
		if !record.IsShare(app) {
			note(standard.Delete(ctx, env, apps.Kind(), app.GetMeta().GetName()))
		}
	}
	for app := range st.Apps.InProject() {
		note(standard.Delete(ctx, env, shares.Kind(), app.GetMeta().GetName()))
	}
	for v := range st.Volumes.InProject() {
		note(env.Update(ctx, func(st *catalog.State, txn *catalog.Txn) error { // This also removes staged volumes.
			if v := st.Volumes.Get(v.GetMeta().GetId()); v != nil && !v.GetRemoving() {
				return volumes.PlanRemove(st, txn, v)
			}
			return nil
		}))
	}
	for i := range st.Images.InProject() {
		note(standard.Delete(ctx, env, images.Kind(), i.GetMeta().GetName()))
	}
	for s := range st.Secrets.InProject() {
		note(standard.Delete(ctx, env, secrets.Kind(), s.GetMeta().GetName()))
	}
	for n := range st.Networks.InProject() {
		note(standard.Delete(ctx, env, networks.Kind(), n.GetMeta().GetName()))
	}
	if first == nil {
		note(j.poll(ctx, func(st *catalog.State) (bool, error) { return len(slices.Collect(st.Volumes.InProject())) == 0, nil }))
	}
	note(standard.Delete(ctx, env, access.ProjectKind(), st.Project()))
	return first
}
