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
	var cancel, noWait bool
	cmd := &cobra.Command{
		Use:   "migrate NAME",
		Short: "Move a machine to another server while it runs",
		Long: `Copies the machine's memory to another server while it runs, lets it stand still
for a moment, and goes on there; its disks, its published ports and its console
follow. If anything goes wrong before that, it stays where it is.`,
		Example: `  argon machine migrate web              # the cluster chooses
  argon machine migrate web --to beta --timeout 2m
  argon machine migrate web --cancel`,
		Args:              command.Takes("NAME"),
		ValidArgsFunction: completion.Args(sess, completion.MachineNames),
	}
	f := cliflag.AddFormat(cmd)
	flags := cmd.Flags()
	flags.StringVar(&req.ToServer, "to", "", "the `SERVER` to go to (default: the cluster chooses)")
	flags.DurationVar(&timeout, "timeout", 10*time.Minute, "give it up if it is not done by then")
	flags.BoolVar(&cancel, "cancel", false, "give up the migration that is under way")
	flags.BoolVar(&noWait, "no-wait", false, "return at once")
	completion.Flag(sess, cmd, "to", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) (err error) {
		if req.Timeout, err = cliflag.WholeSeconds(timeout); err != nil {
			return command.Usagef(cmd, "--timeout %v: at least a second, in whole seconds", timeout)
		}
		return command.Exclusive(cmd, "cancel", "to")
	}
	cmd.RunE = sess.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		v, err := orderMigration(ctx, c, req, args[0], cancel)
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
				fmt.Fprintf(sess.Err, "machine %s: %s\n", args[0], lastMigration(v.GetMachine()))
			}
		}
		return printMachine(sess, *f, v)
	})
	return cmd
}

// orderMigration asks for a migration, or for the end of the one under way.
func orderMigration(ctx context.Context, c *client.Client, req *argonv1.MigrateMachineRequest, name string, cancel bool) (*argonv1.MachineView, error) {
	if cancel {
		res, err := client.Call(ctx, c.Machines.CancelMigration, &argonv1.CancelMigrationRequest{Name: name})
		return res.GetMachine(), err
	}
	req.Name = name
	res, err := client.Call(ctx, c.Machines.MigrateMachine, req)
	return res.GetMachine(), err
}

// awaitMigration looks until the migration is over, and says how it ended.
func awaitMigration(ctx context.Context, c *client.Client, v *argonv1.MachineView, cancel bool, say func(string)) (*argonv1.MachineView, error) {
	name, id := v.GetMachine().GetMeta().GetName(), v.GetMachine().GetAssignment().GetMigration().GetId()
	if id == "" {
		id = v.GetMachine().GetAssignment().GetLastMigration().GetId() // it was over at once
	}
	err := watch.Until(ctx, c.Machines.WatchMachine, &argonv1.WatchMachineRequest{Name: name}, func(res *argonv1.WatchMachineResponse) (bool, error) {
		v = res.GetMachine()
		if mig := v.GetMachine().GetAssignment().GetMigration(); mig.GetId() == id {
			say(fmt.Sprintf("machine %s: %s", name, migrationState(mig)))
			return false, nil
		}
		return migrated(v, id, cancel)
	})
	return v, err
}

// migrated reports whether a migration that ended is over for who waits for it.
func migrated(v *argonv1.MachineView, id string, cancel bool) (bool, error) {
	name, last := v.GetMachine().GetMeta().GetName(), v.GetMachine().GetAssignment().GetLastMigration()
	switch moved := last.GetFailure() == ""; {
	case last.GetId() != id:
		return true, nil // there was another one since
	case moved && cancel:
		return false, fmt.Errorf("machine %s: it was too late: it runs on %s", name, v.GetServerName())
	case !moved && !cancel:
		return false, fmt.Errorf("machine %s stays on %s: %s", name, v.GetServerName(), last.GetFailure())
	default:
		return !moved || settled(v.GetMachine()), nil
	}
}

// settled reports whether a machine that has moved goes on, or will not: it was
// stopped, or lost with its new server.
func settled(m *argonv1.Machine) bool {
	return m.GetAssignment().GetLastMigration().GetResumed() != nil || !record.ToRun(m) || !record.Running(m)
}

// migrationState says how far a migration is.
func migrationState(m *argonv1.Migration) string {
	p := m.GetProgress()
	if m.GetPhase() == argonv1.MigrationPhase_MIGRATION_PHASE_PREPARING || p == nil {
		return "the other server is being made ready"
	}
	s := fmt.Sprintf("%s copied, %s to go, would stand still for %d ms",
		output.Bytes(p.GetTransferredBytes()), output.Bytes(p.GetRemainingBytes()), p.GetExpectedDowntime().AsDuration().Milliseconds())
	if p.GetThrottlePercent() > 0 {
		s += fmt.Sprintf(", slowed down by %d %%", p.GetThrottlePercent())
	}
	return s
}

// lastMigration says in a line how the last migration ended.
func lastMigration(m *argonv1.Machine) string {
	switch r := m.GetAssignment().GetLastMigration(); {
	case m.GetAssignment().GetMigration() != nil:
		return migrationState(m.GetAssignment().GetMigration())
	case r == nil:
		return ""
	case r.GetFailure() != "":
		return "failed: " + r.GetFailure()
	case r.GetResumed() != nil:
		return fmt.Sprintf("stood still for %d ms", r.GetResumed().AsTime().Sub(r.GetPaused().AsTime()).Milliseconds())
	default:
		return "moved"
	}
}
