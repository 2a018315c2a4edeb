package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/argon-cluster/argon/internal/cli/command"
	"github.com/argon-cluster/argon/internal/cli/completion"
	"github.com/argon-cluster/argon/internal/cli/session"
	"github.com/argon-cluster/argon/internal/cluster/identity"
	"github.com/argon-cluster/argon/internal/daemon"
	"github.com/argon-cluster/argon/internal/host/cgroup"
	"github.com/argon-cluster/argon/internal/host/logfile"
	"github.com/argon-cluster/argon/internal/host/memlock"
	"github.com/argon-cluster/argon/internal/host/supervisor"
	"github.com/argon-cluster/argon/internal/hypervisor/xen"
)

// serverFlags holds the flags of `argon server`. The supervisor passes them on to the daemon.
type serverFlags struct {
	runDir, address, qemu, logLevel, role string
	watchdog                              string
	stopTimeout                           time.Duration
	startLimit                            int
	apiPort, dataPort, peerPort, etcdPort int
}

func (f *serverFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.runDir, "run-dir", "",
		"directory for sockets (default "+daemon.DefaultRunDir("/var/lib/argon")+
			", or run/ in the data directory if --dir is set)")
	flags.StringVar(&f.address, "address", "",
		"IP address or hostname at which other servers reach this one (default: detected and saved by init or join)")
	flags.IntVar(&f.apiPort, "api-port", 0, "TCP port for the API and for joining"+portDefault(identity.DefaultAPIPort))
	flags.IntVar(&f.dataPort, "data-port", 0, "TCP port for volume data"+portDefault(identity.DefaultDataPort))
	flags.IntVar(&f.peerPort, "peer-port", 0, "TCP port for etcd peer traffic between voters"+portDefault(identity.DefaultPeerPort))
	flags.IntVar(&f.etcdPort, "etcd-port", 0, "TCP port for client connections to the cluster's etcd"+portDefault(identity.DefaultEtcdPort))
	flags.StringVar(&f.qemu, "qemu", "", "QEMU `EXECUTABLE` for machines of the server's architecture (default: found in PATH)")
	flags.StringVar(&f.logLevel, "log-level", "info", "log level: debug, info, warn or error")
	flags.StringVar(&f.watchdog, "watchdog", "", "hardware watchdog `DEVICE` that resets the host if fencing fails, such as /dev/watchdog")
	flags.DurationVar(&f.stopTimeout, "stop-timeout", time.Minute,
		"how long a stopping server waits for its machines to migrate or shut down; 0 does not wait")
	flags.IntVar(&f.startLimit, "start-limit", 0,
		"maximum number of machines that start at the same time; older machines start first (default one per CPU)")
	completion.Files(cmd, "run-dir", "qemu", "watchdog")
	completion.Words(cmd, "log-level", "debug", "info", "warn", "error")
	flags.StringVar(&f.role, "role", "", "internal: the supervisor passes --role=daemon to start the daemon process")
	_ = flags.MarkHidden("role")
}

func portDefault(port int) string { return " (default " + strconv.Itoa(port) + ")" }

// check validates the flags and returns the log level.
func (f *serverFlags) check(cmd *cobra.Command) (slog.Level, error) {
	var level slog.Level
	if err := level.UnmarshalText([]byte(f.logLevel)); err != nil {
		return level, command.Usagef(cmd, "invalid --log-level %s (want debug, info, warn or error)", f.logLevel)
	}
	for _, p := range []struct {
		flag string
		port int
	}{{"api", f.apiPort}, {"data", f.dataPort}, {"peer", f.peerPort}, {"etcd", f.etcdPort}} {
		if p.port < 0 || p.port > 65535 {
			return level, command.Usagef(cmd, "invalid --%s-port %d (want 1-65535)", p.flag, p.port)
		}
	}
	if f.stopTimeout < 0 || f.stopTimeout > time.Hour {
		return level, command.Usagef(cmd, "invalid --stop-timeout %v (want 0 to 1h)", f.stopTimeout)
	}
	if f.startLimit < 0 {
		return level, command.Usagef(cmd, "invalid --start-limit %d (want 1 or more)", f.startLimit)
	}
	if f.role != "" && f.role != "daemon" {
		return level, command.Usagef(cmd, "unknown --role %s (want daemon)", f.role)
	}
	return level, nil
}

// runServer implements `argon server`. It runs the supervisor, which re-executes this program as
// the daemon.
func runServer(sess *session.Session, cmd *cobra.Command, f *serverFlags) error {
	level, err := f.check(cmd)
	if err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(sess.Err, &slog.HandlerOptions{Level: level}))
	if err := memlock.Executable(); err != nil && os.Geteuid() == 0 {
		log.Warn("the server may stall when the host runs out of memory", "err", err)
	}
	if f.role == "daemon" {
		ctx, stop := restartOnHangup(cmd.Context())
		defer stop()
		return daemon.RunSupervised(ctx, daemon.Options{
			Dir: sess.Dir, RunDir: f.runDir, Address: f.address,
			APIPort: f.apiPort, DataPort: f.dataPort, PeerPort: f.peerPort, EtcdPort: f.etcdPort,
			StopTimeout: f.stopTimeout, StartLimit: cmp.Or(f.startLimit, runtime.NumCPU()), Version: sess.Version, Log: log,
		}, f.qemu)
	}
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find own executable: %w", err)
	}
	// The log file gets the supervisor's messages and all daemon output, including crash output.
	output := logfile.New(daemon.LogDir(sess.Dir), sess.Err)
	defer output.Close()
	log = slog.New(slog.NewTextHandler(output, &slog.HandlerOptions{Level: level}))
	slog.SetDefault(log) // The stacks of recovered panics go to the default logger.
	restart := make(chan os.Signal, 1)
	signal.Notify(restart, syscall.SIGHUP)
	defer signal.Stop(restart)
	onFence, stopFencing := xen.StartFence(cmd.Context(), log.With("part", "supervisor"))
	defer stopFencing()
	// Workloads must not inherit a descriptor that the server's parent has leaked. The call fails before Linux 5.11.
	_ = unix.CloseRange(3, math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC)
	err = supervisor.Run(cmd.Context(), supervisor.Options{
		OnFence: onFence,
		Daemon:  f.daemonArgs(self, sess.Dir), Groups: cgroup.Options{Name: cgroup.ServerName(sess.Dir)},
		Watchdog: f.watchdog, Restart: restart, StopTimeout: f.stopTimeout, FatalExitCode: command.ExitFinal,
		Output: output, Log: log.With("part", "supervisor"),
	})
	if exit := (*supervisor.ExitError)(nil); errors.As(err, &exit) {
		return &command.ExitError{Code: exit.Code} // the daemon has already printed the reason
	}
	return err
}

// restartOnHangup cancels the context with daemon.ErrRestart when the supervisor signals a daemon
// restart.
func restartOnHangup(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	hangup := make(chan os.Signal, 1)
	signal.Notify(hangup, syscall.SIGHUP)
	var waiting sync.WaitGroup
	waiting.Go(func() {
		select {
		case <-hangup:
			cancel(daemon.ErrRestart)
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		signal.Stop(hangup)
		cancel(nil)
		waiting.Wait()
	}
}

// daemonArgs returns the daemon's command line.
func (f *serverFlags) daemonArgs(self, dir string) []string {
	args := []string{
		self, "server", "--role=daemon", "--dir", dir, "--log-level", f.logLevel, "--stop-timeout",
		f.stopTimeout.String(), "--start-limit", strconv.Itoa(f.startLimit),
	}
	for _, o := range []struct{ flag, value string }{
		{"run-dir", f.runDir}, {"address", f.address}, {"qemu", f.qemu},
	} {
		if o.value != "" {
			args = append(args, "--"+o.flag, o.value)
		}
	}
	for _, o := range []struct {
		flag string
		port int
	}{{"api", f.apiPort}, {"data", f.dataPort}, {"peer", f.peerPort}, {"etcd", f.etcdPort}} {
		if o.port != 0 {
			args = append(args, "--"+o.flag+"-port", strconv.Itoa(o.port))
		}
	}
	return args
}
