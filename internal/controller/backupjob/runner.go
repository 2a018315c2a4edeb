// Package backupjob carries out backup jobs: backups, restores, recoveries, drills, verifications and
// prunes. The Leader assigns each job to a server, whose Runner executes it.
//
// A job can be interrupted at any line. The next attempt finds the earlier work in the catalog and in
// the repository. Snapshots, checkpoints and unfinished volumes name their job, and the controller
// removes them once it has ended.
//
// Decisions about coverage and scheduling belong in package backupplan.
package backupjob

import (
	"context"
	"errors"
	"maps"
	"sync"

	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/volumes"
	"github.com/argon-cluster/argon/internal/share"
)

// errCanceled and errReassigned are the reasons for which a running job stops early.
var (
	errCanceled   = errors.New("canceled")
	errReassigned = errors.New("the job was assigned to another server")
)

// Runner executes the jobs that are assigned to this server.
type Runner struct {
	Env        *resource.Env
	Freezer    *volumes.Freezer
	CephAccess CephAccess
}

// CephAccess returns the key and the addresses with which a client mounts a share in CephFS.
type CephAccess func(ctx context.Context, st *catalog.State, m share.Mount, hostname string) (*share.CephAccess, error)

func asServer(ctx context.Context, env *resource.Env) context.Context {
	return resource.WithCaller(ctx, resource.Caller{Kind: resource.Server, ID: env.ServerID})
}

// attempt identifies one assignment of a job.
type attempt struct {
	jobID  string
	number uint32
}

// Run works until ctx is done. Unfinished jobs then resume after a restart, or on another server.
func (r Runner) Run(ctx context.Context) error {
	var workers sync.WaitGroup
	defer workers.Wait()
	running := map[attempt]context.CancelCauseFunc{}
	for ctx.Err() == nil {
		changed := r.Env.View.ChangedAmong(catalog.KindBackupJob)
		stale := maps.Clone(running)
		for assigned := range r.Env.View.State().BackupJobsOn(r.Env.ServerID) {
			a := attempt{assigned.GetMeta().GetId(), assigned.GetAttempt()}
			if delete(stale, a); running[a] == nil {
				jobCtx, cancel := context.WithCancelCause(asServer(ctx, r.Env))
				running[a] = cancel
				workers.Go(func() { newJob(r, assigned).run(jobCtx) })
			}
		}
		for a, cancel := range stale {
			cancel(errReassigned)
			delete(running, a)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}
