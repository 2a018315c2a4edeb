// Package burnin implements `argon cluster burn-in`, which tests the servers of a live cluster with real workloads.
//
// It uses only the public API, and works in a project of its own. The program that the workloads run is in
// package probe.
package burnin

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/query"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/host"
	"github.com/argon-cluster/argon/internal/resource/invariant"
)

// NewCommand returns the "argon cluster burn-in" command.
func NewCommand(sess *session.Session) *cobra.Command {
	b := &burnIn{sess: sess}
	var clean bool
	cmd := &cobra.Command{
		Use:   "burn-in",
		Short: "Test and measure every server with real workloads",
		Long: `Tests a live cluster in the temporary project "` + project + `". On every server, it
runs an app and a machine, verifies their writes, mounts a share, checks the
network's MTU, live-migrates the machine, and restores a checkpoint. It then
removes the project, also after an interruption, and prints a report.

The workloads are small, have low priority, and publish no ports. The exit code
is 0 only if no check fails.`,
		Example: "  argon cluster burn-in\n  argon cluster burn-in -o json >report.json",
		Args:    command.NoArgs,
	}
	format := cliflag.AddFormat(cmd)
	cmd.Flags().DurationVar(&b.timeout, "timeout", 3*time.Minute, "time limit for each check")
	cmd.Flags().BoolVar(&clean, "clean", false, "only remove the project of a burn-in that was killed")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if b.timeout <= 0 {
			return command.Usagef(cmd, "invalid --timeout %v (want a positive duration)", b.timeout)
		}
		if cmd.Flags().Changed("project") {
			return command.Usagef(cmd, "--project does not apply: a burn-in creates its own project")
		}
		sess.Project = project
		return command.Exclusive(cmd, "clean", "output")
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if b.api = c; clean {
			return sess.ForEach([]string{project}, "project %s removed", func(string) error { return b.removeProject(ctx) })
		}
		if len(program) == 0 {
			return errors.New("this argon binary lacks the burn-in's workload: build it with `make build`")
		}
		signal.Ignore(syscall.SIGPIPE) // An interruption also ends a program such as tee, and the cleanup must follow.
		if err := b.createProject(ctx); err != nil {
			return err
		}
		b.run(ctx)
		return errors.Join(b.report.print(sess.Out, *format), b.report.err(), ctx.Err())
	})
	return cmd
}

// burnIn is the state of one run. The checks run one at a time, so that they do not distort each other's
// measurements, and so that the load on the cluster does not grow with its size.
type burnIn struct {
	sess *session.Session
	api  *client.Client
	// timeout bounds each check.
	timeout time.Duration
	// servers lists the servers that can be tested.
	servers []*argonv1.Server
	report  report
}

func (b *burnIn) run(ctx context.Context) {
	b.report = report{Version: b.sess.Version, Started: b.sess.Now()}
	if b.check(ctx, "", "setup", b.setUp) {
		apps := b.checkApps(ctx)
		b.checkNetwork(ctx, apps)
		b.checkShare(ctx)
		b.checkMachines(ctx, apps)
	}
	b.check(context.WithoutCancel(ctx), "", "cleanup", func(ctx context.Context, _ *result) error {
		return b.removeProject(ctx)
	})
	b.check(ctx, "", "consistency", b.checkInvariants)
	b.report.Passed = ctx.Err() == nil && b.report.err() == nil
}

// skip is the error of a check that does not apply.
type skip string

func (s skip) Error() string { return string(s) }

// check runs one check with a timeout, adds its result to the report, and reports whether it passed. The server is
// "" for a check of the whole cluster. After an interruption, check does nothing.
func (b *burnIn) check(ctx context.Context, server, name string, do func(context.Context, *result) error) bool {
	if ctx.Err() != nil {
		return false
	}
	r, start := result{Server: server, Check: name, Outcome: passed}, b.sess.Now()
	progress := b.sess.StartProgress(r.title())
	bounded, cancel := context.WithTimeout(ctx, b.timeout)
	defer cancel()
	err := do(bounded, &r)
	progress.Stop()
	switch _, skips := errors.AsType[skip](err); {
	case err == nil:
	case skips:
		r.Outcome, r.Detail = skipped, err.Error()
	case ctx.Err() != nil:
		r.Outcome, r.Detail = skipped, "interrupted"
	case bounded.Err() != nil:
		r.Outcome, r.Detail = failed, fmt.Sprintf("timed out after %v: %s", b.timeout, command.DescribeError(err))
	default:
		r.Outcome, r.Detail = failed, command.DescribeError(err)
	}
	r.Duration = b.sess.Now().Sub(start)
	b.report.Results = append(b.report.Results, r)
	fmt.Fprintf(b.sess.Err, "%s: %s\n", r.title(), r.Outcome)
	return err == nil
}

// setUp selects the servers, and starts the app on all of them.
func (b *burnIn) setUp(ctx context.Context, _ *result) error {
	views, err := query.ListServers(ctx, b.api)
	if err != nil {
		return err
	}
	for _, v := range views {
		s := v.GetServer()
		b.report.Servers = append(b.report.Servers, describeServer(s))
		if b.check(ctx, nameOf(s), "available", func(context.Context, *result) error { return checkTestable(v) }) {
			b.servers = append(b.servers, s)
		}
	}
	if len(b.servers) == 0 {
		return errors.New("no server can be tested")
	}
	for _, s := range b.servers {
		if s.GetAcceleration() == argonv1.Acceleration_ACCELERATION_TCG {
			b.sess.Warn([]string{"server " + nameOf(s) + " emulates its machines, so the burn-in does not test KVM there"})
		}
	}
	return b.createApp(ctx)
}

func checkTestable(v *argonv1.ServerView) error {
	switch s := v.GetServer(); {
	case !v.GetAlive():
		return errors.New("the server is down")
	case !record.AcceptsWorkloads(s):
		return skip("the server is drained, or lacks the compute role")
	case record.ServerArchitecture(s) != host.Architecture():
		return skip("run the burn-in from a host with this server's architecture")
	}
	return nil
}

func (b *burnIn) checkInvariants(ctx context.Context, _ *result) error {
	res, err := b.api.Cluster.CheckCluster(ctx, &argonv1.CheckClusterRequest{})
	if n := len(invariant.Violations(res.GetFindings())); n > 0 {
		return fmt.Errorf("violations found: %d; see `argon cluster check`", n)
	}
	return err
}

func nameOf(s *argonv1.Server) string { return s.GetMeta().GetName() }
