package machine

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cli/watch"
)

func migrateCommand(sess *session.Session) *cobra.Command {
	req := &argonv1.MigrateMachineRequest{}
	var timeout time.Duration
	var cancel, noWait, dryRun bool
	cmd := &cobra.Command{
		Use:   "migrate NAME",
		Short: "Live-migrate a machine to another server",
		Long: `Copies a running machine's memory to another server, pauses the machine briefly,
and resumes it there. Its disks, published ports and console follow. If the
migration fails before the handover, the machine stays on its current server.`,
		Example: `  argon machine migrate web              # the cluster chooses
  argon machine migrate web --to beta --timeout 2m
  argon machine migrate web --dry-run    # which servers fit
  argon machine migrate web --cancel`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.Names[*argonv1.Machine]),
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	flags.StringVar(&req.ToServer, "to", "", "target `SERVER` (default: chosen by the cluster)")
	flags.DurationVar(&timeout, "timeout", 10*time.Minute, "abort the migration if it has not completed within this time")
	flags.BoolVar(&cancel, "cancel", false, "cancel the migration in progress")
	flags.BoolVar(&noWait, "no-wait", false, "do not wait for the migration to complete")
	flags.BoolVar(&dryRun, "dry-run", false, "list the servers that can receive the machine, and why the others cannot")
	completion.Flag(sess, cmd, "to", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Timeout, err = cliflag.WholeSeconds(timeout); err != nil {
			return command.Usagef(cmd, "invalid --timeout %v (want whole seconds, at least 1s)", timeout)
		}
		for _, other := range []string{"to", "timeout", "cancel", "no-wait"} {
			if err := command.Exclusive(cmd, "dry-run", other); err != nil {
				return err
			}
		}
		return command.Exclusive(cmd, "cancel", "to")
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if dryRun {
			return printMigrationTargets(ctx, sess, c, *f, args[0])
		}
		v, err := requestMigration(ctx, c, req, args[0], cancel)
		if err != nil {
			return err
		}
		if !noWait {
			p := sess.StartProgress("machine " + args[0])
			v, err = awaitMigration(ctx, c, v, cancel, p.Set)
			p.Stop()
			if err != nil {
				return err
			}
			if !cancel {
				fmt.Fprintf(sess.Err, "machine %s: %s\n", args[0], lastMigration(v))
			}
		}
		return printMachine(sess, *f, v)
	})
	return cmd
}

func printMigrationTargets(ctx context.Context, sess *session.Session, c *client.Client, f output.Format, name string) error {
	res, err := c.Machines.ListMigrationTargets(ctx, &argonv1.ListMigrationTargetsRequest{Name: name})
	if err != nil {
		return err
	}
	type target = *argonv1.MigrationTarget
	return output.PrintList(sess.Out, f, res.GetTargets(), []output.Column[target]{
		output.Text("server", target.GetServer),
		output.Text("zone", target.GetZone),
		{Name: "fits", Value: targetFit},
		output.Text("reason", target.GetObstacle),
	})
}

func targetFit(t *argonv1.MigrationTarget) output.Cell {
	switch {
	case t.GetObstacle() != "":
		return output.Plain("no")
	case t.GetPreferred():
		return output.Plain("yes (preferred)")
	default:
		return output.Plain("yes")
	}
}

// Migrate live-migrates a machine to a server, waits for the result, and returns a summary with the downtime.
func Migrate(ctx context.Context, c *client.Client, name, to string) (summary string, err error) {
	v, err := requestMigration(ctx, c, &argonv1.MigrateMachineRequest{ToServer: to}, name, false)
	if err == nil {
		v, err = awaitMigration(ctx, c, v, false, func(string) {})
	}
	return lastMigration(v), err
}

// requestMigration starts a migration, or cancels the one in progress.
func requestMigration(
	ctx context.Context, c *client.Client, req *argonv1.MigrateMachineRequest, name string, cancel bool,
) (*argonv1.Machine, error) {
	if cancel {
		res, err := c.Machines.CancelMigration(ctx, &argonv1.CancelMigrationRequest{Name: name})
		return res.GetMachine(), err
	}
	req.Name = name
	res, err := c.Machines.MigrateMachine(ctx, req)
	return res.GetMachine(), err
}

// awaitMigration watches a machine until its migration ends. It returns an error if the outcome is
// not the requested one.
func awaitMigration(
	ctx context.Context, c *client.Client, v *argonv1.Machine, cancel bool, progress func(string),
) (*argonv1.Machine, error) {
	name, id := v.GetMeta().GetName(), v.GetStatus().GetMigration().GetId()
	if id == "" {
		id = v.GetStatus().GetLastMigration().GetId() // The migration has already ended.
	}
	err := watch.Resource(ctx, c, name, func(now *argonv1.Machine) (bool, error) {
		v = now
		if mig := v.GetStatus().GetMigration(); mig.GetId() == id {
			progress(fmt.Sprintf("machine %s: %s", name, migrationState(mig)))
			return false, nil
		}
		return migrationWaitDone(v, id, cancel)
	})
	return v, err
}

// migrationWaitDone reports whether a command can stop waiting for a migration that has ended. It
// returns an error if the migration did not have the outcome that the user requested.
func migrationWaitDone(v *argonv1.Machine, id string, cancel bool) (bool, error) {
	name, last := v.GetMeta().GetName(), v.GetStatus().GetLastMigration()
	switch moved := last.GetFailure() == ""; {
	case last.GetId() != id:
		return true, nil // Another migration has happened since.
	case moved && cancel:
		return false, fmt.Errorf("machine %s: too late to cancel: it is running on %s", name, v.GetStatus().GetServerName())
	case !moved && !cancel:
		return false, fmt.Errorf("migration failed, so machine %s stays on %s: %s", name, v.GetStatus().GetServerName(), last.GetFailure())
	default:
		return !moved || settled(v), nil
	}
}

// settled reports whether a migrated machine has resumed on its new server. It also returns true if
// the machine will never resume there, because the machine was stopped or the new server failed.
func settled(m *argonv1.Machine) bool {
	if s := m.GetStatus(); s.GetReason() == record.FinishingMigration && s.GetEpoch() == s.GetAssignedEpoch() {
		return !client.ShouldRun(m)
	}
	return m.GetStatus().GetLastMigration().GetResumed() != nil || !client.ShouldRun(m) || !client.IsRunning(m)
}

// migrationState describes a migration's progress.
func migrationState(m *argonv1.Migration) string {
	p := m.GetProgress()
	if m.GetPhase() == argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING || p == nil {
		return "preparing the target server"
	}
	s := fmt.Sprintf("%s copied, %s remaining, expected downtime %d ms",
		output.Bytes(p.GetTransferredBytes()), output.Bytes(p.GetRemainingBytes()), p.GetExpectedDowntime().AsDuration().Milliseconds())
	if p.GetThrottlePercent() > 0 {
		s += fmt.Sprintf(", throttled by %d %%", p.GetThrottlePercent())
	}
	return s
}

// lastMigration describes the current or last migration in one line.
func lastMigration(m *argonv1.Machine) string {
	switch r := m.GetStatus().GetLastMigration(); {
	case m.GetStatus().GetMigration() != nil:
		return migrationState(m.GetStatus().GetMigration())
	case r == nil:
		return ""
	case r.GetFailure() != "":
		return "failed: " + r.GetFailure()
	case r.GetResumed() != nil:
		return fmt.Sprintf("downtime %d ms", r.GetResumed().AsTime().Sub(r.GetPaused().AsTime()).Milliseconds())
	default:
		return "moved"
	}
}
