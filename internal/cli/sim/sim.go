package sim

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/dustin/go-humanize/english"
	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	clustercmd "github.com/argon-cluster/argon/internal/cli/cluster"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cluster/recovery"
	"github.com/argon-cluster/argon/internal/control/whatif"
)

// trial is a change of servers that is played through.
type trial struct {
	lose []string
	add  int
	like string
}

// NewCommand returns the "argon sim" command.
func NewCommand(sess *session.Session) *cobra.Command {
	var t trial
	cmd := &cobra.Command{
		Use:   "sim [BACKUP]",
		Short: "Try what would happen if servers were lost or added",
		Long: `Plays through what the cluster would do if servers were lost or added: what
would run, what would wait and why, and what would be copied. Nothing changes.

It plans as the cluster's leader does, on this host, with a copy of the catalog:
the one in BACKUP (of "argon cluster backup"), or a new one.`,
		Example: `  argon sim --lose s3
  argon sim --lose hall1/rack2
  argon sim --add 2 --like s1
  argon sim catalog.backup --lose s1 --lose s2 -o json`,
		Args: cobra.MaximumNArgs(1),
	}
	f := cliflag.AddFormat(cmd)
	cmd.Flags().StringArrayVar(&t.lose, "lose", nil, "lose this server, or all of this zone; repeated")
	cmd.Flags().IntVar(&t.add, "add", 0, "add so many servers")
	cmd.Flags().StringVar(&t.like, "like", "", "those that are added are like this server (default the first)")
	completion.Flag(sess, cmd, "lose", completion.ServerNames)
	completion.Flag(sess, cmd, "like", completion.ServerNames)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case t.add < 0 || t.add > mostAdded:
			return command.Usagef(cmd, "--add %d: give 1 to %d", t.add, mostAdded)
		case t.add == 0 && len(t.lose) == 0:
			return command.Usagef(cmd, "say what is to be tried: --lose SERVER, --add NUMBER")
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 {
			return play(sess, args[0], t, *f)
		}
		return sess.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			dir, err := os.MkdirTemp("", "argon-sim-") // the copy holds keys: nobody else may read it
			if err != nil {
				return fmt.Errorf("sim: %w", err)
			}
			defer os.RemoveAll(dir)
			file := filepath.Join(dir, "catalog")
			if err := backupTo(ctx, c, file); err != nil {
				return err
			}
			return play(sess, file, t, *f)
		})(cmd, args)
	}
	return cmd
}

// mostAdded bounds --add.
const mostAdded = 5000

func backupTo(ctx context.Context, c *client.Client, file string) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("sim: %w", err)
	}
	_, err = clustercmd.ReceiveBackup(ctx, c, f)
	return errors.Join(err, f.Close())
}

// play tries it on the catalog in a file, and prints what came of it.
func play(sess *session.Session, file string, t trial, f output.Format) error {
	st, head, err := recovery.ReadCopy(file)
	if err != nil {
		return fmt.Errorf("sim: %w", err)
	}
	lost, err := t.lost(st)
	if err != nil {
		return err
	}
	like, err := t.model(st)
	if err != nil {
		return err
	}
	r := playThrough(sess, st, head.Taken, lost, like, t.add)
	if f != output.Table {
		return output.WriteData(sess.Out, f, r)
	}
	return tellTrial(sess, r)
}

func playThrough(sess *session.Session, st *catalog.State, at time.Time, lost []string, like *argonv1.Server, add int) *trialResult {
	line := sess.StartProgress("playing it through")
	defer line.Stop()
	p := whatif.NewPlay(st, at)
	now := p.Outcome()
	p.Lose(lost...)
	for i := range add {
		p.Add(like, fmt.Sprintf("new-%d", i+1))
	}
	// Replicas are made anew after the grace time.
	grace := record.ReplicaGrace(st.Cluster.GetSettings())
	p.Settle(grace+time.Minute, 3*grace+time.Hour)
	return resultOf(now, p.Outcome(), p.Copied)
}

// lost are the ids of the servers that are named, or that are in a zone that is.
func (t trial) lost(st *catalog.State) (ids []string, err error) {
	for _, name := range t.lose {
		before := len(ids)
		for id, s := range st.Servers.All() {
			if s.GetMeta().GetName() == name || record.InZone(s, name) {
				ids = append(ids, id)
			}
		}
		if len(ids) == before {
			return nil, fmt.Errorf("sim: there is no server or zone %s: see `argon server ls`", name)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids), nil
}

// model is the server that new ones are like.
func (t trial) model(st *catalog.State) (*argonv1.Server, error) {
	for s := range st.Servers.Values() {
		if t.like == s.GetMeta().GetName() || t.like == "" && !s.GetWitness() {
			return s, nil
		}
	}
	return nil, fmt.Errorf("sim: there is no server %s: see `argon server ls`", t.like)
}

// trialState is how a cluster does, for scripts.
type trialState struct {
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

// trialResult is what came of it.
type trialResult struct {
	Now         trialState   `json:"now"`
	Then        trialState   `json:"then"`
	CopiedBytes uint64       `json:"copiedBytes"`
	Waiting     []trialIssue `json:"waiting"`
	Volumes     []trialIssue `json:"volumes"`
	// Moves are how many things would go elsewhere so that servers are evenly full.
	Moves      int     `json:"moves"`
	MovedBytes uint64  `json:"movedBytes"`
	ScoreAfter float64 `json:"scoreAfter"`
}

type trialIssue struct {
	Name string `json:"name"`
	Why  string `json:"why"`
}

func resultOf(now, then whatif.Outcome, copied uint64) *trialResult {
	r := &trialResult{Now: stateOf(now), Then: stateOf(then), CopiedBytes: copied, Moves: len(then.Moves), ScoreAfter: then.Even, Waiting: []trialIssue{}, Volumes: []trialIssue{}}
	for _, m := range then.Waiting {
		r.Waiting = append(r.Waiting, trialIssue{m.GetMeta().GetName(), m.GetStatus().GetReason()})
	}
	for _, v := range then.Gone {
		r.Volumes = append(r.Volumes, trialIssue{v.GetMeta().GetName(), "all its replicas are lost"})
	}
	for _, v := range then.Thin {
		r.Volumes = append(r.Volumes, trialIssue{v.GetMeta().GetName(), "it has fewer replicas than it should"})
	}
	for _, m := range then.Moves {
		r.MovedBytes += m.Bytes
	}
	return r
}

func stateOf(o whatif.Outcome) trialState {
	return trialState{
		Servers: o.Servers, Running: o.Running, Waiting: len(o.Waiting), VolumesWhole: o.Whole, VolumesThin: len(o.Thin), VolumesGone: len(o.Gone),
		MemoryPercent: 100 * o.Memory, DiskPercent: 100 * o.Disk, Score: o.Score,
	}
}

// trialLine is one of the table of before and after.
type trialLine struct{ what, now, then string }

// mostIssues is how many machines and volumes are named on a screen.
const mostIssues = 20

func tellTrial(sess *session.Session, r *trialResult) error {
	count := func(what string, now, then int) trialLine { return trialLine{what, fmt.Sprint(now), fmt.Sprint(then)} }
	part := func(what string, now, then float64) trialLine {
		return trialLine{what, fmt.Sprintf("%.0f %%", now), fmt.Sprintf("%.0f %%", then)}
	}
	err := output.WriteTable(output.NewSheet(sess.Out), []trialLine{
		count("servers", r.Now.Servers, r.Then.Servers),
		count("machines that run", r.Now.Running, r.Then.Running),
		count("machines that wait", r.Now.Waiting, r.Then.Waiting),
		count("volumes with all replicas", r.Now.VolumesWhole, r.Then.VolumesWhole),
		count("volumes with too few", r.Now.VolumesThin, r.Then.VolumesThin),
		count("volumes without any", r.Now.VolumesGone, r.Then.VolumesGone),
		part("memory given away", r.Now.MemoryPercent, r.Then.MemoryPercent),
		part("disks filled", r.Now.DiskPercent, r.Then.DiskPercent),
	}, []output.Column[trialLine]{
		{Name: "what", Value: func(l trialLine) output.Cell { return output.Plain(l.what) }},
		{Name: "now", Value: func(l trialLine) output.Cell { return output.Plain(l.now) }},
		{Name: "then", Value: func(l trialLine) output.Cell { return output.Plain(l.then) }},
	})
	if err != nil {
		return err
	}
	fmt.Fprintf(sess.Out, "\n%s would be copied for new replicas\n", humanize.IBytes(r.CopiedBytes))
	if r.Moves > 0 {
		fmt.Fprintf(sess.Out, "%s would make servers more even (%s, score %.1f → %.1f)\n",
			english.Plural(r.Moves, "move", ""), humanize.IBytes(r.MovedBytes), r.Then.Score, r.ScoreAfter)
	}
	issues := slices.Concat(r.Waiting, r.Volumes)
	if len(issues) == 0 {
		return nil
	}
	fmt.Fprintln(sess.Out)
	err = output.WriteTable(output.NewSheet(sess.Out), issues[:min(mostIssues, len(issues))], []output.Column[trialIssue]{
		{Name: "unhealthy", Value: func(i trialIssue) output.Cell { return output.Plain(i.Name) }},
		{Name: "because", Value: func(i trialIssue) output.Cell { return output.Plain(i.Why) }},
	})
	if more := len(issues) - mostIssues; err == nil && more > 0 {
		fmt.Fprintf(sess.Out, "and %d more: see them with -o json\n", more)
	}
	return err
}
