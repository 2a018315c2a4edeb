package random

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/api/argon/v1/argonv1connect"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/auth/tenancy"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/host/backoff"
	"github.com/argon-cluster/argon/internal/resource"
	"github.com/argon-cluster/argon/internal/resource/invariant"
	"github.com/argon-cluster/argon/internal/schedule/appplan"
)

// This file decides whether the cluster has behaved correctly.

const (
	// settleTimeout is how long calls and background work may continue once the cluster is healthy.
	settleTimeout = 12 * time.Minute
	pollInterval  = 5 * time.Second
	// maxEventBytes is far above the size of any useful event, and far below longStringBytes.
	maxEventBytes = 32 << 10
)

// checkOutcome returns an error if the result of a call shows a fault. A refusal is acceptable.
func checkOutcome(ctx context.Context, step Step, err error) error {
	switch {
	case ctx.Err() != nil:
		return errors.New("the call has not returned")
	case connect.IsWireError(err) && client.DetailOf(err).GetReason() == resource.ReasonInternal:
		return err
	case client.DetailOf(err).GetReason() == resource.ReasonQuotaExceeded && needsNoQuota(step):
		return err
	case err == nil && step.Corruption == unknownField:
		return errors.New("the server has accepted an unknown field")
	}
	return nil
}

// needsNoQuota reports whether a step only frees resources. Removing a volume does not, because an app may replace it.
func needsNoQuota(step Step) bool {
	return step.RPC == "DeleteResource" && !strings.Contains(step.Request, `kind:"volume"`)
}

// Check reports violations, and returns the findings that must disappear in a healthy, idle cluster.
func (t *Tester) Check(ctx context.Context) (unsettled []string) {
	req := &argonv1.CheckClusterRequest{Grace: durationpb.New(90 * time.Second)}
	res, err := call[*argonv1.CheckClusterResponse](ctx, t.admin(""), req)
	if err != nil {
		return []string{"check the cluster: " + err.Error()}
	}
	for _, f := range res.GetFindings() {
		switch {
		case f.GetLevel() == invariant.Violation:
			t.report.Errorf("%s", invariant.Format(f))
		case f.GetInvariant() == invariant.Progress, f.GetInvariant() == invariant.Leak:
			unsettled = append(unsettled, invariant.Format(f))
		}
	}
	return unsettled
}

// Finish checks that all calls and all background work end, and that the invariants hold. The caller
// must have ended its own faults.
func (t *Tester) Finish(ctx context.Context) {
	defer t.abort()
	defer time.AfterFunc(settleTimeout, t.abort).Stop()
	t.settle(func() []string { return t.recover(ctx) })
	t.calls.Wait()
	t.cancelUploads(ctx)
	t.settle(func() []string { return append(t.recover(ctx), t.Check(ctx)...) })
	t.checkEvents(ctx)
}

// settle waits until the function returns no problems, and reports those that outlast settleTimeout.
func (t *Tester) settle(problems func() []string) {
	left := problems()
	for len(left) > 0 && backoff.Sleep(t.lifetime, pollInterval) == nil {
		left = problems()
	}
	for _, problem := range left {
		t.report.Errorf("%s", problem)
	}
}

// recover undoes the operations that can block other work indefinitely, such as drains.
func (t *Tester) recover(ctx context.Context) (problems []string) {
	for _, server := range t.cluster.Servers {
		if err := t.script(ctx, "", "$server", server, parseGrammar().recovery); err != nil {
			problems = append(problems, err.Error())
		}
	}
	return problems
}

// cancelUploads ends the uploads that wait for more data, because their timeout exceeds settleTimeout.
// It ignores errors, because the final check reports any task that is left.
func (t *Tester) cancelUploads(ctx context.Context) {
	running := &argonv1.ListTasksRequest{States: []argonv1.TaskState{argonv1.TaskState_TASK_STATE_RUNNING}}
	res, _ := call[*argonv1.ListTasksResponse](ctx, t.admin(""), running)
	for _, task := range res.GetTasks() {
		if meta := task.GetMeta(); task.GetProcedure() == argonv1connect.TaskServiceCreateUploadProcedure {
			_, _ = t.admin(meta.GetProject()).call(ctx, "CancelTask", &argonv1.CancelTaskRequest{Name: meta.GetName()})
		}
	}
}

// checkEvents checks that no request has left an event of unbounded size (C2).
func (t *Tester) checkEvents(ctx context.Context) {
	res, err := call[*argonv1.ListEventsResponse](ctx, t.admin(""), &argonv1.ListEventsRequest{Limit: 1000})
	if err != nil {
		t.report.Errorf("list events: %v", err)
	}
	for _, e := range res.GetEvents() {
		if size := proto.Size(e); size > maxEventBytes {
			t.report.Errorf("event: %s has %d bytes", e.GetReason(), size)
		}
	}
}

// CheckChange returns an error if a tenant has gained resources or privileges that its project does not
// allow. One state cannot show that, because a workload keeps what it had when a limit was lowered.
func CheckChange(before, after *catalog.State) error {
	for _, name := range []string{red, blue} {
		before, after := before.In(name), after.In(name)
		project := after.ProjectByKey(name)
		if !proto.Equal(project.GetSpec(), before.ProjectByKey(name).GetSpec()) {
			continue
		}
		if quota := project.GetSpec().GetQuota(); quota != nil {
			if _, err := tenancy.CheckQuota(quota, tenancy.UsageOf(before), lastingUsage(after)); err != nil {
				return fmt.Errorf("quota: project %s: %w", name, err)
			}
		}
		err := errors.Join(
			checkGains(after, &before.Apps, &after.Apps), checkGains(after, &before.Machines, &after.Machines))
		if err != nil {
			return err
		}
	}
	return nil
}

// lastingUsage returns a project's usage without the surplus instances of earlier revisions, which may still
// be stopping when their replacements start.
func lastingUsage(st *catalog.State) tenancy.Usage {
	rest := st.Clone()
	for app := range st.Apps.InProject() {
		for m := range st.InstancesOf(app.GetMeta().GetId()) {
			if !record.ToRun(m) || appplan.IsSurplus(st, m) && m.GetInstanceOf().GetRevision() != app.GetRevision() {
				m = proto.CloneOf(m)
				m.Run, m.Assignment = nil, nil
				rest.Machines.Put(m.GetMeta().GetId(), m)
			}
		}
	}
	return tenancy.UsageOf(rest.In(st.Project()))
}

// checkGains compares the host access of the workloads that exist in both states. It skips new workloads,
// which the administrator may have recovered from a backup, and instances, which follow their app.
func checkGains[T interface {
	catalog.Record
	record.Named
}](st *catalog.State, before, after *catalog.Records[T]) error {
	for r := range after.InProject() {
		id := r.GetMeta().GetId()
		if !before.Has(id) || st.Machines.Get(id).GetInstanceOf() != nil {
			continue
		}
		for _, need := range tenancy.NeedsOf(st, r) {
			granted := record.HasHostAccess(st.ProjectByKey(st.Project()), need.Feature)
			if !granted && !slices.Contains(tenancy.NeedsOf(st, before.Get(id)), need) {
				return fmt.Errorf("privilege: workload %s has gained %s", record.QualifiedName(r), need.What)
			}
		}
	}
	return nil
}
