package dev

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	argonv1 "github.com/argon-cluster/argon/api/argon/v1"
	"github.com/argon-cluster/argon/client"
	"github.com/argon-cluster/argon/internal/catalog/record"
	"github.com/argon-cluster/argon/internal/cli/cliflag"
	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/devcluster"
	"github.com/argon-cluster/argon/internal/cli/devcluster/counter"
	imagecmd "github.com/argon-cluster/argon/internal/cli/image"
	"github.com/argon-cluster/argon/internal/cli/machine"
	"github.com/argon-cluster/argon/internal/cli/output"
	"github.com/argon-cluster/argon/internal/cli/session"
)

// NewDemoCommand returns the "argon demo" command.
func NewDemoCommand(sess *session.Session) *cobra.Command {
	d := &demo{Session: sess}
	var keep bool
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Show that machines, apps and shares survive a server failure",
		Long: `Starts servers on this host and runs a machine. As root, it also runs apps, a
fault-tolerant machine, and a share that two more machines write to. It then
kills a server without warning and verifies that its workloads continue
elsewhere with every acknowledged write.
The exit code is 0 only if all checks pass.
` + "`make demo`" + ` builds the required files.`,
		Example: "  argon demo\n  argon demo --servers 5 --keep",
		Args:    command.NoArgs,
	}
	cmd.Flags().IntVar(&d.servers, "servers", 3, "number of servers; at least 3, so that a quorum survives")
	cmd.Flags().StringVar(&d.guest, "guest", "build/nfs.img", "disk image `FILE` of the demo's virtual machines")
	completion.Files(cmd, "guest", "app")
	cmd.Flags().StringVar(&d.app, "app", "build/program", "`FILE` with the executable that the demo runs as an app")
	cmd.Flags().BoolVar(&keep, "keep", false, "leave the cluster running and suggest commands to try")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if d.servers < 3 {
			return command.Usagef(cmd, "--servers %d: at least 3 servers are needed to keep a quorum after one fails", d.servers)
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		if _, err := os.Stat(d.guest); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("demo: guest image %s not found: build it with `make demo`, or specify one with --guest", d.guest)
		}
		err := d.run(cmd.Context())
		if end := d.finish(context.WithoutCancel(cmd.Context()), keep && err == nil); err == nil {
			err = end
		}
		return err
	}
	return cmd
}

// demo holds the state that the steps of one demo run share.
type demo struct {
	*session.Session
	servers int
	guest   string
	app     string

	cluster *devcluster.Cluster
	// home is the server that initially runs the demo's machine and is later killed. The "observer"
	// server stays up, and the demo sends all requests to it.
	home, observer *devcluster.Server
	api            *client.Client // client of observer
	watch          *countWatch
	killed         time.Time
	firstBoot      string
	// apps watches the counter app. It is nil if this host cannot run apps.
	apps     *countWatch
	firstRun string
	// share is the share as it was created, and ledger watches its clients. Both are nil if this
	// host cannot serve shares.
	share  *argonv1.Share
	ledger *ledgerWatch
	// tally is the connection to the fault-tolerant machine, and tallied receives its result. Both are nil if this host cannot
	// run such a machine.
	tally    net.Conn
	tallied  chan tallyResult
	isKilled atomic.Bool
}

// These constants configure the demo's machine.
const (
	demoMachine = "counter"
	demoImage   = "tiny"
	demoPort    = 8080
	demoMemory  = 160 << 20
	// demoCounts is the value that the demo guest's counter must reach before its server is killed.
	demoCounts = 20
	// demoTimeout bounds each wait. The demo fails if it expires. On a busy host, an emulated guest can take
	// more than two minutes to boot.
	demoTimeout = 5 * time.Minute
)

func (d *demo) run(ctx context.Context) error {
	for _, step := range []struct {
		what string
		do   func(context.Context) (seen string, err error)
	}{
		{"start servers", d.up},
		{"import a small Linux image", d.importGuest},
		{"create a shared file system with three replicas", d.createShare},
		{"create a machine with its disk replicated on two servers", d.create},
		{"create a fault-tolerant machine on the first machine's server", d.createProtected},
		// Checkpoints slow down an emulated boot, and much more so while other guests take the host's CPUs.
		{"open a TCP connection to it", d.connectProtected},
		{"create two more machines on other servers, which mount the share", d.createWriters},
		{"let the first machine write: it counts, fsyncs each number, then reports it over HTTP", d.count},
		{"run an app with three instances, and a counter app on a volume", d.runApps},
		{"let the share's clients append to one file under a lock", d.shareFiles},
		{"count over the connection to the fault-tolerant machine", d.countProtected},
		{"kill the first machine's server: SIGKILL to all its processes at once", d.kill},
		{"wait until the machine runs on another server", d.failover},
		{"check that the fault-tolerant machine has kept its connection", d.verifyProtected},
		{"wait until the first machine counts again", d.countAgain},
		{"check for lost writes", d.verifyNoLostWrites},
		{"check that the apps run and have lost no writes", d.verifyApps},
		{"check that both machines still append to the shared file", d.verifyShare},
	} {
		began := d.Now()
		p := d.StartProgress(step.what)
		bounded, cancel := context.WithTimeout(ctx, demoTimeout)
		seen, err := step.do(bounded)
		cancel()
		p.Stop()
		if err != nil {
			return fmt.Errorf("demo: %s: %w", step.what, err)
		}
		fmt.Fprintf(d.Out, "%6.2fs  %s\n         %s\n", d.Now().Sub(began).Seconds(), step.what, seen)
	}
	return nil
}

// finish shuts the cluster down or, if keep is set, prints commands to try.
func (d *demo) finish(ctx context.Context, keep bool) error {
	for _, w := range []*countWatch{d.watch, d.apps} {
		if w != nil {
			w.stop()
		}
	}
	if d.ledger != nil {
		d.ledger.stop()
	}
	if d.tally != nil {
		_ = d.tally.Close()
	}
	if d.api != nil {
		d.api.Close()
	}
	if d.cluster == nil {
		return nil
	}
	if !keep {
		return d.cluster.Down(ctx, devcluster.KeepNothing)
	}
	dir := d.cluster.Dir()
	fmt.Fprintf(d.Out, `
the cluster is left running; try:

  argon --dir %[2]s machine ls
  argon --dir %[2]s machine console %[3]s     # ctrl-] detaches
  %[7]scurl http://%[4]s:%[5]d/
  argon dev --dir %[1]s start %[6]s           # restart the killed server
  argon --dir %[2]s volume ls                # its replica is resynced
  argon --dir %[2]s events -f
  argon dev --dir %[1]s down                 # stop and remove everything
`, dir, d.observer.Dir, demoMachine, d.observer.Address, demoPort, d.home.Name, d.cluster.Outside())
	return nil
}

func (d *demo) up(ctx context.Context) (string, error) {
	// Cluster networks need network namespaces.
	c, err := devcluster.Up(ctx, devcluster.Options{Servers: d.servers, Netns: devcluster.HasNetns()})
	if err != nil {
		return "", err
	}
	d.cluster = c
	// Use any server until the machine has been placed.
	d.observer = c.Servers()[0]
	if d.api, err = d.observer.Client(); err != nil {
		return "", err
	}
	var names []string
	for _, s := range c.Servers() {
		names = append(names, s.Name+" at "+s.Address)
	}
	return strings.Join(names, ", "), nil
}

func (d *demo) importGuest(ctx context.Context) (string, error) {
	header := &argonv1.ImportImageRequest_Header{Name: demoImage}
	data, err := imagecmd.Open(d.Session, d.guest, header)
	if err != nil {
		return "", err
	}
	defer data.Close()
	image, err := imagecmd.Import(ctx, d.api, header, data, func(string, uint64, uint64) {})
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("image %s, %s", demoImage, output.Bytes(image.GetStatus().GetSizeBytes())), nil
}

func (d *demo) create(ctx context.Context) (string, error) {
	_, err := d.api.Resources.CreateResource(ctx, client.CreateRequest(&argonv1.Machine{
		Meta: &argonv1.Meta{Name: demoMachine},
		Spec: &argonv1.MachineSpec{
			Image: demoImage, Replicas: 2,
			On: d.share.GetStatus().GetFileServer().GetStatus().GetServerName(), MemoryBytes: demoMemory,
			Ports: []*argonv1.PublishedPort{{ClusterPort: demoPort, GuestPort: guestPort}},
		},
	}))
	if err != nil {
		return "", err
	}
	v, err := machine.Follow(ctx, d.api, demoMachine, cliflag.Wait{Timeout: demoTimeout}, machine.UntilRunning(), func(string) {})
	if err != nil {
		return "", err
	}
	if d.home, err = d.cluster.Server(v.GetStatus().GetServerName()); err != nil {
		return "", err
	}
	return fmt.Sprintf("machine %s runs on %s (%s)",
		demoMachine, d.home.Name, record.FormatEnum(v.GetStatus().GetAcceleration())), d.chooseObserver()
}

// chooseObserver switches the API client to a server other than the one that will be killed.
func (d *demo) chooseObserver() error {
	for _, s := range d.cluster.Servers() {
		if s != d.home {
			d.observer = s
			break
		}
	}
	d.api.Close()
	var err error
	d.api, err = d.observer.Client()
	return err
}

func (d *demo) count(ctx context.Context) (string, error) {
	d.watch = startWatch(d.cluster, d.observer.Address, demoPort, "")
	first, err := d.watch.until(ctx, func(counter.Report) bool { return true })
	if err != nil {
		return "", err
	}
	d.firstBoot = first.Boot
	now, err := d.watch.until(ctx, func(r counter.Report) bool { return r.Count >= first.Count+demoCounts })
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("http://%s:%d/ (any server's address works) reported %d, then %d",
		d.observer.Address, demoPort, first.Count, now.Count), nil
}

func (d *demo) kill(ctx context.Context) (string, error) {
	d.killed = d.Now()
	if err := d.home.Kill(ctx); err != nil {
		return "", err
	}
	d.isKilled.Store(true)
	return fmt.Sprintf("%s was killed; the last reported number was %d", d.home.Name, d.watch.highest(d.firstBoot)), nil
}

func (d *demo) failover(ctx context.Context) (string, error) {
	elsewhere := machine.UntilRunning()
	elsewhere.Reached = func(m *argonv1.Machine) bool { return client.IsRunning(m) && m.GetStatus().GetStarts() > 1 }
	v, err := machine.Follow(ctx, d.api, demoMachine, cliflag.Wait{Timeout: demoTimeout}, elsewhere, func(string) {})
	if err != nil {
		return "", err
	}
	if v.GetStatus().GetServerName() == d.home.Name {
		return "", fmt.Errorf("machine %s is still reported as running on server %s, which was killed", demoMachine, d.home.Name)
	}
	return fmt.Sprintf("machine %s runs on %s, %.2fs after the kill",
		demoMachine, v.GetStatus().GetServerName(), d.Now().Sub(d.killed).Seconds()), nil
}

func (d *demo) countAgain(ctx context.Context) (string, error) {
	again, err := d.watch.until(ctx, func(r counter.Report) bool { return r.Boot != d.firstBoot })
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("it reported %d, %.2fs after the kill", again.Count, d.Now().Sub(d.killed).Seconds()), nil
}

// verifyNoLostWrites compares two values of the guest's counter. The first is the highest value
// that the guest reported before its server was killed. The second is the value that the guest
// found on its disk after restarting.
func (d *demo) verifyNoLostWrites(ctx context.Context) (string, error) {
	now, err := d.watch.until(ctx, func(r counter.Report) bool { return r.Boot != d.firstBoot })
	if err != nil {
		return "", err
	}
	promised := d.watch.highest(d.firstBoot)
	if now.Found < promised {
		return "", fmt.Errorf("LOST: the guest had counted to %d before its server was killed, but the counter on its disk is only %d",
			promised, now.Found)
	}
	return fmt.Sprintf("none: reported before the kill: %d; found on its disk at boot: %d", promised, now.Found), nil
}
