package recovery

import (
	"context"
	"fmt"

	catalogv1 "github.com/argon-cluster/argon/api/argon/catalog/v1"
	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
)

// unfencedWorkloads returns the workloads on other servers that would not fail over unless an
// operator confirms that those servers are powered off.
func (r *Recovery) unfencedWorkloads(ownID string) (list []*catalogv1.Machine) {
	for _, m := range byName(&r.State.Machines) {
		at := m.GetAssignment().GetServerId()
		if at != "" && at != ownID && (record.Stays(m) || record.Unfenced(r.State.Servers.Get(at), m)) {
			list = append(list, m)
		}
	}
	return list
}

// releaseUnfenced lets the workloads of all other servers fail over. A recovery requires those
// servers to be stopped, so it counts as the operator's confirmation.
func (r *Recovery) releaseUnfenced(ctx context.Context, store *catalog.Store, ownID string) error {
	for _, saved := range r.unfencedWorkloads(ownID) {
		_, err := store.Machines.Update(ctx, saved.GetMeta().GetId(), func(m *catalogv1.Machine) error {
			record.Release(m, "the cluster was recovered", r.opts.Now())
			return nil
		})
		if err != nil {
			return fmt.Errorf("release %s %s from its server: %w", record.Noun(saved), saved.GetMeta().GetName(), err)
		}
	}
	for id, saved := range r.State.Servers.All() {
		if id == ownID || !saved.GetUnfenced() {
			continue
		}
		_, err := store.Servers.Update(ctx, id, func(s *argonv1.Server) error {
			s.Unfenced = false
			return nil
		})
		if err != nil {
			return fmt.Errorf("mark server %s as fenced: %w", saved.GetMeta().GetName(), err)
		}
	}
	return nil
}

// cancelResumes makes the machines boot that were about to resume from a checkpoint. They may have run since, and the
// checkpoint would roll back their disks. A suspended machine needs no such care: its memory is deleted when it resumes.
func (r *Recovery) cancelResumes(ctx context.Context, store *catalog.Store) error {
	for id, saved := range r.State.Machines.All() {
		resume := saved.GetRun().GetResume()
		if resume == nil || record.ForSuspend(r.State.Checkpoints.Get(resume.GetCheckpointId())) {
			continue
		}
		_, err := store.Machines.Update(ctx, id, func(m *catalogv1.Machine) error {
			m.Run.Resume = nil
			return nil
		})
		if err != nil {
			return fmt.Errorf("cancel the resume of machine %s: %w", saved.GetMeta().GetName(), err)
		}
	}
	return nil
}
