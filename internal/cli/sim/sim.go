package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/controller/whatif"
)

// scenario describes the server changes to simulate.
type scenario struct {
	lose []string
	add  int
	like string
}

// NewCommand returns the "argon sim" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var t scenario
	cmd := &cobra.Command{
		Use:   "sim [BACKUP]",
		Short: "Simulate the loss or addition of servers",
		Long: `Simulates how the cluster would react if servers were lost or added: which
machines would run, which would be pending and why, and how much data would be
copied. The cluster is not changed.

The simulation uses the controller's planner. It runs on a server, for at most
one minute. With BACKUP (from "argon cluster backup"), it runs on this host.`,
		Example: `  argon sim --lose s3
  argon sim --lose hall1/rack2
  argon sim --add 2 --like s1
  argon sim catalog.backup --lose s1 --lose s2 -o json`,
		Args: cobra.MaximumNArgs(1),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringArrayVar(&t.lose, "lose", nil, "simulate the loss of a server or a whole zone, given as `SERVER|ZONE` (repeatable)")
	cmd.Flags().IntVar(&t.add, "add", 0, "number of servers to add")
	cmd.Flags().StringVar(&t.like, "like", "", "existing `SERVER` to use as the template for added servers (default: the first server)")
	completion.Flag(sess, cmd, "lose", completion.ServerNames)
	completion.Flag(sess, cmd, "like", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case t.add < 0 || t.add > whatif.MaxServers:
			return command.Usagef(cmd, "invalid --add %d (want 1-%d)", t.add, whatif.MaxServers)
		case t.add == 0 && len(t.lose) == 0:
			return command.Usagef(cmd, "nothing to simulate: specify --lose SERVER or --add NUMBER")
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req := &argonv1.SimulateRequest{Lose: t.lose, Add: uint32(t.add), Like: t.like}
		if len(args) == 1 {
			res, err := simulateBackup(cmd.Context(), sess, args[0], req)
			if err != nil {
				return withServerHint(err)
			}
			return printResult(sess, res, *f)
		}
		return sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			res, err := session.CallWithProgress(ctx, sess, progressText, c.Cluster.Simulate, req)
			if err != nil {
				return withServerHint(err)
			}
			return printResult(sess, res, *f)
		})(cmd, args)
	}
	return cmd
}

// clusterSummary is the machine-readable summary of a cluster's state.
type clusterSummary struct {
	Servers       int     `json:"servers"`
	Running       int     `json:"running"`
	Waiting       int     `json:"waiting"`
	VolumesWhole  int     `json:"volumesWhole"`
	VolumesThin   int     `json:"volumesThin"`
	VolumesGone   int     `json:"volumesGone"`
	MemoryPercent float64 `json:"memoryPercent"`
	DiskPercent   float64 `json:"diskPercent"`
	Score         float64 `json:"score"`
}

// simResult is the machine-readable result of a simulation.
type simResult struct {
	Now         clusterSummary `json:"now"`
	Then        clusterSummary `json:"then"`
	CopiedBytes uint64         `json:"copiedBytes"`
	Waiting     []simIssue     `json:"waiting"`
	Volumes     []simIssue     `json:"volumes"`
	// Moves is the number of moves that rebalancing would make.
	Moves      int     `json:"moves"`
	MovedBytes uint64  `json:"movedBytes"`
	ScoreAfter float64 `json:"scoreAfter"`
}

type simIssue struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

// comparisonRow is a row of the before-and-after table.
type comparisonRow struct{ what, now, then string }

// maxIssues is the maximum number of machines and volumes listed in the table.
const maxIssues = 20

func printTable(sess *session.Session, r *simResult) error {
	count := func(what string, now, then int) comparisonRow {
		return comparisonRow{what, fmt.Sprint(now), fmt.Sprint(then)}
	}
	part := func(what string, now, then float64) comparisonRow {
		return comparisonRow{what, fmt.Sprintf("%.0f %%", now), fmt.Sprintf("%.0f %%", then)}
	}
	err := output.WriteTable(output.NewSheet(sess.Out), []comparisonRow{
		count("servers", r.Now.Servers, r.Then.Servers),
		count("running machines", r.Now.Running, r.Then.Running),
		count("pending machines", r.Now.Waiting, r.Then.Waiting),
		count("healthy volumes", r.Now.VolumesWhole, r.Then.VolumesWhole),
		count("degraded volumes", r.Now.VolumesThin, r.Then.VolumesThin),
		count("unavailable volumes", r.Now.VolumesGone, r.Then.VolumesGone),
		part("memory allocated", r.Now.MemoryPercent, r.Then.MemoryPercent),
		part("disk used", r.Now.DiskPercent, r.Then.DiskPercent),
	}, []output.Column[comparisonRow]{
		output.Text("metric", func(l comparisonRow) string { return l.what }),
		output.Text("before", func(l comparisonRow) string { return l.now }),
		output.Text("after", func(l comparisonRow) string { return l.then }),
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "\n%s would be copied for new replicas\n", humanize.IBytes(r.CopiedBytes))
	if r.Moves > 0 {
		fmt.Fprintf(sess.Out, "%s would rebalance the servers (%s, score %.1f → %.1f)\n",
			english.Plural(r.Moves, "move", ""), humanize.IBytes(r.MovedBytes), r.Then.Score, r.ScoreAfter)
	}
	issues := slices.Concat(r.Waiting, r.Volumes)
	if len(issues) == 0 {
		return nil
	}
	fmt.Fprintln(sess.Out)
	err = output.WriteTable(output.NewSheet(sess.Out), issues[:min(maxIssues, len(issues))], []output.Column[simIssue]{
		output.Text("unhealthy", func(i simIssue) string { return i.Name }),
		output.Text("reason", func(i simIssue) string { return i.Why }),
	})
	if more := len(issues) - maxIssues; err == nil && more > 0 {
		fmt.Fprintf(sess.Out, "and %d more: see them with -o json\n", more)
	}
	return err
}

const progressText = "simulating"

// simulateBackup runs a simulation locally, on the catalog in a backup file.
func simulateBackup(
	ctx context.Context, sess *session.Session, file string, req *argonv1.SimulateRequest,
) (*argonv1.SimulateResponse, error) {
	st, head, err := recovery.ReadCopy(file)
	if err != nil {
		return nil, fmt.Errorf("sim: %w", err)
	}
	defer sess.StartProgress(progressText).Stop()
	return whatif.Simulate(ctx, st, head.Taken, req)
}

// withServerHint appends a pointer to `argon server ls` to an error about an unknown server.
func withServerHint(err error) error {
	var unknown *whatif.UnknownError
	if errors.As(err, &unknown) || client.DetailOf(err).GetReason() == argonv1.ErrorReason_ERROR_REASON_NOT_FOUND {
		return fmt.Errorf("sim: %s: see `argon server ls`", command.DescribeError(err))
	}
	return err
}

func printResult(sess *session.Session, res *argonv1.SimulateResponse, f output.Format) error {
	r := &simResult{
		Now: stateOf(res.GetBefore()), Then: stateOf(res.GetAfter()), CopiedBytes: res.GetCopiedBytes(),
		Waiting: issuesOf(res.GetWaiting()), Volumes: issuesOf(res.GetVolumes()),
		Moves: int(res.GetMoves()), MovedBytes: res.GetMovedBytes(), ScoreAfter: res.GetBalancedScore(),
	}
	if f != output.Table {
		return output.WriteData(sess.Out, f, r)
	}
	return printTable(sess, r)
}

func stateOf(s *argonv1.SimulateResponse_Summary) clusterSummary {
	return clusterSummary{
		Servers: int(s.GetServers()), Running: int(s.GetRunning()), Waiting: int(s.GetWaiting()),
		VolumesWhole: int(s.GetVolumesHealthy()), VolumesThin: int(s.GetVolumesDegraded()), VolumesGone: int(s.GetVolumesUnavailable()),
		MemoryPercent: s.GetMemoryPercent(), DiskPercent: s.GetDiskPercent(), Score: s.GetScore(),
	}
}

func issuesOf(problems []*argonv1.SimulateResponse_Problem) []simIssue {
	issues := []simIssue{} // encoded as [], not null
	for _, p := range problems {
		issues = append(issues, simIssue{p.GetName(), p.GetReason()})
	}
	return issues
}
